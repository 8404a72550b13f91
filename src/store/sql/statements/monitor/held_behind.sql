-- Each record with the one that stops its lane. Without a stopped lane, a record waits only for itself.
SELECT r.id, coalesce(l.record_id, r.id) FROM {outbox}record r {by:PRIMARY}
LEFT JOIN {outbox}lane l ON l.partition_no = r.partition_no AND l.record_key = r.record_key AND l.handler = r.handler
WHERE r.id IN ({ids})
