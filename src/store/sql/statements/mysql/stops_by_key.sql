-- As stops, of the keys in a JSON list. They are in hexadecimal, so that no character set applies.
SELECT {int:l.partition_no}, l.record_key, l.handler, l.reason, l.record_id,
       (SELECT r.handler FROM {outbox}record r WHERE r.id = l.record_id), l.released_to,
       (SELECT r.record_type FROM {outbox}record r WHERE r.id = l.record_id)
FROM JSON_TABLE($1, '$[*]' COLUMNS (p SMALLINT PATH '$.p', k VARBINARY(510) PATH '$.k')) AS x
STRAIGHT_JOIN {outbox}lane l FORCE INDEX (PRIMARY) ON l.partition_no = x.p AND l.record_key = UNHEX(x.k)
