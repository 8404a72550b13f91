-- For the keys of some records, the first record of each handler that is pending or due for its first attempt, outside of
-- a list. No index finds pending records by key, so it reads those of the partitions.
-- The order pins the partial index, and the NULL keeps it from being an order by id alone if there is one partition.
-- IS TRUE makes the keys a hashed subquery: as a join, stale statistics could have them searched for each row.
SELECT min(r.id), r.partition_no::int8, r.record_key, r.handler
FROM ((SELECT id, partition_no, record_key, handler FROM {outbox}record
       WHERE partition_no IN ({partitions}, NULL) AND status = 0 AND id < {to}
         AND (record_key IN (SELECT record_key FROM {outbox}record WHERE id IN ({ids}))) IS TRUE AND id NOT IN ({skip})
       ORDER BY partition_no, id)
      UNION ALL
      SELECT id, partition_no, record_key, handler FROM {outbox}record
      WHERE partition_no IN ({partitions}) AND status = 4 AND next_attempt_at <= statement_timestamp()
        AND last_error IS NULL AND id + 0 < {to}
        AND (record_key IN (SELECT record_key FROM {outbox}record WHERE id IN ({ids}))) IS TRUE AND id NOT IN ({skip})) r
GROUP BY r.partition_no, r.record_key, r.handler
