-- The first stopped lanes of the partitions, and whether the record that stops each still exists.
SELECT {int:l.partition_no}, l.record_key, l.handler, l.reason, l.record_id,
       {int:coalesce((SELECT 1 FROM {outbox}record r WHERE r.id = l.record_id), 0)}, l.released_to
FROM {outbox}lane l {by:PRIMARY} WHERE l.partition_no IN ({partitions}){matching}
ORDER BY l.partition_no, l.record_key, l.handler LIMIT {limit}
