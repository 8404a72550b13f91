-- The records that stop lanes, among the oldest lanes: blocked ones first, each kind by the number of held records.
SELECT record_id FROM (
    SELECT partition_no, record_key, handler, reason, record_id, held FROM {outbox}lane {by:{index}lane_record}
    ORDER BY record_id LIMIT {candidates}
) l WHERE (reason <> 'retrying'
    OR coalesce((SELECT r.last_error FROM {outbox}record r {by:PRIMARY} WHERE r.id = l.record_id), '') NOT IN ({deferred}))
  AND {matching} GROUP BY record_id
ORDER BY min(CASE WHEN reason IN ('blocked', 'unroutable') THEN 0 ELSE 1 END), max(held) DESC, record_id LIMIT {limit}
