-- Stopped lanes with the records that stop them. {matching} are conditions, the order and the limit. Of the rows
-- of a group, that of the record's handler stands for all. A lane that waits for its turn is not listed.
-- Each new owner stops an unroutable lane anew, so its wait is that of its record.
SELECT {int:l.partition_no}, l.record_key, l.handler, l.reason, l.record_id, r.event_id, r.record_type,
       {int:coalesce(r.attempts, 0)}, r.last_error,
       (SELECT max(g.held) FROM {outbox}lane g {by:{index}lane_record} WHERE g.record_id = l.record_id),
       CASE WHEN l.reason = 'unroutable' THEN {age:coalesce(r.waiting_since, r.created_at, l.since)} ELSE {age:l.since} END
FROM {outbox}lane l LEFT JOIN {outbox}record r {by:PRIMARY} ON r.id = l.record_id
WHERE l.handler = (SELECT coalesce(min(CASE WHEN g.handler = s.handler THEN g.handler END), min(g.handler))
                   FROM {outbox}lane g {by:{index}lane_record} LEFT JOIN {outbox}record s {by:PRIMARY} ON s.id = g.record_id
                   WHERE g.record_id = l.record_id)
  AND (l.reason <> 'retrying' OR coalesce(r.last_error, '') NOT IN ({deferred}))
  AND l.record_id > $1 AND {matching}
