-- The records of the list without their payloads, each with the record that blocks its lane.
SELECT r.id, {int:r.partition_no}, r.record_key, r.handler, r.record_type, {int:r.attempts}, r.last_error,
       {age:r.created_at}, {int:r.status}, {age:r.next_attempt_at}, r.lock_owner,
       (SELECT l.record_id FROM {outbox}lane l
        WHERE l.partition_no = r.partition_no AND l.record_key = r.record_key AND l.handler = r.handler
          AND l.reason <> 'releasing'),
       {age:coalesce(r.waiting_since, r.created_at)}, {age:r.failing_since}
FROM {outbox}record r {by:PRIMARY} WHERE r.id IN ({ids}) ORDER BY r.id
