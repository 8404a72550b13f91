-- For the keys of some records, the first record of each handler that is pending or due for its first attempt, outside of
-- a list. No index finds pending records by key, so it reads those of the partitions.
SELECT min(id), partition_no, record_key, handler FROM (
    SELECT id, partition_no, record_key, handler FROM {outbox}record INDEXED BY {index}record_pending
    WHERE partition_no IN ({partitions}) AND status = 0 AND id < {to}
    UNION ALL
    SELECT id, partition_no, record_key, handler FROM {outbox}record INDEXED BY {index}record_delayed
    WHERE partition_no IN ({partitions}) AND status = 4 AND next_attempt_at <= {now} AND last_error IS NULL AND id < {to}
)
WHERE record_key IN (SELECT record_key FROM {outbox}record WHERE id IN ({ids})) AND id NOT IN ({skip})
GROUP BY partition_no, record_key, handler
