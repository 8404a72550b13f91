-- Copies failed records to the dead letters with their causes, once. A settle then completes them. If an older event
-- has the id of one there, it takes the next free one. NOT EXISTS could be planned as a join that reads all dead letters.
INSERT INTO {outbox}dead_letter
       (id, created_at, event_id, partition_no, record_key, handler, record_type, content_type, payload, headers,
        attempts, target, error, error_class, error_kind)
SELECT coalesce((SELECT {max_id:{outbox}dead_letter AS highest} + 1
                 FROM {outbox}dead_letter AS taken WHERE taken.id = r.id), r.id),
       r.created_at, r.event_id, r.partition_no, r.record_key, r.handler, r.record_type, r.content_type, r.payload, r.headers,
       {causes}
FROM {outbox}record AS r {by:PRIMARY}
WHERE r.id IN ({ids}){events} AND
      (SELECT 1 FROM {outbox}dead_letter AS there {by:{index}dead_letter_event}
       WHERE there.event_id = r.event_id AND there.id + 0 >= r.id AND there.created_at = r.created_at
         AND there.handler = r.handler AND there.record_key = r.record_key AND there.payload = r.payload LIMIT 1) IS NULL
