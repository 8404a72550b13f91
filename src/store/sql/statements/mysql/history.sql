-- A page of the records or of the archive. completed_at is null until a record is delivered. Unlike its age, the time in
-- microseconds can be compared across pages. The last column is whether a fallback has completed the record: {given} is
-- its mark, and unmarked records of older versions are recognized by their dead letter.
SELECT h.id, {int:h.partition_no}, h.record_key, h.handler, h.event_id, {age:h.completed_at},
       TIMESTAMPDIFF(MICROSECOND, MAKEDATE(2000, 1), h.completed_at),
       (SELECT count(*) FROM {outbox}dead_letter d {by:PRIMARY} WHERE d.id = h.id AND d.event_id = h.event_id) + {given}
FROM {outbox}{table} h {by:PRIMARY} WHERE h.id > $1 ORDER BY h.id LIMIT $2
