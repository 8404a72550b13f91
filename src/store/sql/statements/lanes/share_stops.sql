-- The lanes of these records share the stop of their group; {counts} maps each record to the stopping one. Whoever ends
-- that stop returns their held records too, without knowing the group. Only the first row of a stop counts them all.
INSERT INTO {outbox}lane (partition_no, record_key, handler, reason, record_id, released_to)
SELECT r.partition_no, r.record_key, r.handler, min(l.reason), l.record_id, min(l.released_to)
FROM {outbox}record r {by:PRIMARY}
{lookup:{outbox}lane by l.partition_no = r.partition_no AND l.record_key = r.record_key}
WHERE r.id IN ({ids}) AND l.record_id = CASE r.id {counts} END
GROUP BY r.partition_no, r.record_key, r.handler, l.record_id
