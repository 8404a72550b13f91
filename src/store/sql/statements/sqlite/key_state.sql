-- The work of some keys in one snapshot: their stops, and their first records that are pending, due, claimed or awaiting a
-- retry. The row without a key has the last id of the table.
WITH x AS MATERIALIZED (SELECT value ->> 'p' AS p, value ->> 'k' AS k FROM json_each($1))
SELECT NULL, max(id), NULL FROM {outbox}record
UNION ALL
SELECT x.k, l.record_id, l.reason FROM x CROSS JOIN {outbox}lane l ON l.partition_no = x.p AND l.record_key = x.k
UNION ALL
SELECT record_key, min(id), NULL FROM {outbox}record INDEXED BY {index}record_pending
WHERE partition_no IN (SELECT p FROM x) AND status = 0 AND record_key IN (SELECT k FROM x) GROUP BY record_key
UNION ALL
SELECT x.k, min(r.id), NULL FROM x CROSS JOIN {outbox}record r INDEXED BY {index}record_delayed_key
WHERE r.partition_no = x.p AND r.record_key = x.k AND r.status = 4
  AND (r.attempts > 0 OR r.last_error IS NOT NULL OR r.lock_owner IS NOT NULL OR r.next_attempt_at <= {now})
GROUP BY x.k
