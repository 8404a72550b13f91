-- Those of the records that a worker has delayed, and that no transaction has locked. Unless {any} holds, their stops must still
-- name an account, so a former owner cannot cut a later retry short.
SELECT r.id FROM {outbox}record r {by:PRIMARY}
WHERE r.id IN ({ids}) AND r.status + 0 = 4 AND r.lock_owner IS NULL AND r.last_error IS NOT NULL AND r.next_attempt_at > {now}
  AND ({any} OR (SELECT min(l.released_to) FROM {outbox}lane l {by:{index}lane_record} WHERE l.record_id = r.id) < 0)
{lock} {skip_locked}
