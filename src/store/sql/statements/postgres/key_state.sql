-- The work of some keys in one snapshot: their stops, and their first records that are pending, due, claimed or awaiting a
-- retry. The row without a key has the last id of the table.
-- The range and the order pin the partial index, which has the hash.
WITH x AS (SELECT * FROM json_to_recordset($1::text::json) AS x (p int2, k text))
SELECT NULL::text, {max_id:{outbox}record}, NULL::text
UNION ALL
SELECT x.k, l.record_id, l.reason
FROM x CROSS JOIN LATERAL (SELECT * FROM {outbox}lane WHERE partition_no = x.p AND record_key = x.k OFFSET 0) l
UNION ALL
SELECT x.k, (SELECT id FROM {outbox}record
             WHERE partition_no BETWEEN x.p AND x.p AND status = 0 AND hashtext(record_key) = hashtext(x.k) AND record_key = x.k
             ORDER BY partition_no, id LIMIT 1), NULL
FROM x
UNION ALL
SELECT x.k, (SELECT min(r.id + 0) FROM {outbox}record r WHERE r.partition_no = x.p AND r.record_key = x.k AND r.status = 4
             AND (r.attempts > 0 OR r.last_error IS NOT NULL OR r.lock_owner IS NOT NULL OR r.next_attempt_at <= {now})), NULL
FROM x
