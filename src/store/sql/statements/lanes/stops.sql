-- The first stopped lanes of the partitions, each with the handler and type of the record that stops it.
SELECT {int:l.partition_no}, l.record_key, l.handler, l.reason, l.record_id,
       (SELECT r.handler FROM {outbox}record r WHERE r.id = l.record_id), l.released_to,
       (SELECT r.record_type FROM {outbox}record r WHERE r.id = l.record_id)
FROM {outbox}lane l {by:PRIMARY} WHERE l.partition_no IN ({partitions}){matching}
ORDER BY l.partition_no, l.record_key, l.handler LIMIT {limit}
