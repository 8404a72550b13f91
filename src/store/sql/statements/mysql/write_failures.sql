-- Failed attempts, counted or not: tried again later (status 4) or failed for good (status 2). The list comes first and
-- finds each record by its id, because a scan would wait for rows of open transactions.
UPDATE JSON_TABLE($1, '$[*]' COLUMNS (
    id BIGINT PATH '$.id', attempts INT PATH '$.attempts', counted INT PATH '$.counted', status INT PATH '$.status',
    delay BIGINT PATH '$.delay', error TEXT CHARACTER SET utf8mb4 PATH '$.error', failing INT PATH '$.failing')) AS x
STRAIGHT_JOIN {outbox}record r FORCE INDEX (PRIMARY) ON r.id = x.id
SET r.waiting_since = CASE WHEN r.status = 4 AND r.last_error IS NULL THEN {now} ELSE r.waiting_since END,
    r.failing_since = COALESCE(r.failing_since, CASE x.failing WHEN 1 THEN {now} END),
    r.attempts = r.attempts + x.counted, r.status = x.status, r.last_error = COALESCE(x.error, nullif(r.last_error, {no_handler_text}), ''),
    r.next_attempt_at = LEAST(TIMESTAMPADD(MICROSECOND, x.delay, UTC_TIMESTAMP(6)),
        COALESCE(r.expires_at, TIMESTAMPADD(MICROSECOND, x.delay, UTC_TIMESTAMP(6))))
WHERE r.attempts = x.attempts AND r.status IN (0, 4)
