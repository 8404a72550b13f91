-- Failed attempts, counted or not: tried again later (status 4) or failed for good (status 2).
-- Each record looks up its failure, because a join could be planned as a walk over all records.
WITH failures AS (
    SELECT array_agg((failure->>'id')::int8) AS ids, jsonb_object_agg(concat(failure->>'id', ' ', failure->>'attempts'), failure) AS by_record
    FROM jsonb_array_elements($1::text::jsonb) AS failure
)
UPDATE {outbox}record r
SET waiting_since = CASE WHEN r.status = 4 AND r.last_error IS NULL THEN {now} ELSE r.waiting_since END,
    (attempts, status, last_error, failing_since, next_attempt_at) = (
    SELECT r.attempts + x.counted, x.status, coalesce(x.error, nullif(r.last_error, {no_handler_text}), ''), coalesce(r.failing_since, CASE x.failing WHEN 1 THEN {now} END),
           CASE x.status WHEN 4 THEN least(clock_timestamp() + x.delay * interval '1 microsecond', r.expires_at) END
    FROM jsonb_to_record((SELECT by_record FROM failures) -> concat(r.id, ' ', r.attempts))
         AS x (counted int4, status int2, delay int8, error text, failing int4))
WHERE r.id = ANY ((SELECT ids FROM failures)::int8[]) AND r.status IN (0, 4)
  AND jsonb_exists((SELECT by_record FROM failures), concat(r.id, ' ', r.attempts))
