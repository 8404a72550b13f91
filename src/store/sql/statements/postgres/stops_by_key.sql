-- As stops, of the keys in a JSON list.
SELECT {int:l.partition_no}, l.record_key, l.handler, l.reason, l.record_id,
       (SELECT r.handler FROM {outbox}record r WHERE r.id = l.record_id), l.released_to,
       (SELECT r.record_type FROM {outbox}record r WHERE r.id = l.record_id)
FROM json_to_recordset($1::text::json) AS x (p int2, k text)
CROSS JOIN LATERAL (SELECT * FROM {outbox}lane WHERE partition_no = x.p AND record_key = x.k OFFSET 0) l
