-- As stops, of the keys in a JSON list.
SELECT {int:l.partition_no}, l.record_key, l.handler, l.reason, l.record_id,
       (SELECT r.handler FROM {outbox}record r WHERE r.id = l.record_id), l.released_to,
       (SELECT r.record_type FROM {outbox}record r WHERE r.id = l.record_id)
FROM json_each($1) x CROSS JOIN {outbox}lane l ON l.partition_no = x.value ->> 'p' AND l.record_key = x.value ->> 'k'
