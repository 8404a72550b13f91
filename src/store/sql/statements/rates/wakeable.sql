-- Those of the records that are not due, whose stops still name an account, and that no transaction has locked.
SELECT r.id FROM {outbox}record r {by:PRIMARY}
WHERE r.id IN ({ids}) AND r.status + 0 = 4 AND r.next_attempt_at > {now}
  AND (SELECT min(l.released_to) FROM {outbox}lane l {by:{index}lane_record} WHERE l.record_id = r.id) < 0
{lock} {skip_locked}
