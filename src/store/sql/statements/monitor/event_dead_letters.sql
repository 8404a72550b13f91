-- The dead letters of an event.
SELECT id, {int:partition_no}, record_key, handler, {age:created_at}
FROM {outbox}dead_letter {by:{index}dead_letter_event} WHERE event_id IS NOT NULL{events} LIMIT 100
