-- As work_delete, but the records stay with status completed.
WITH fence AS (
    UPDATE {outbox}fence SET counter = counter + 1
    WHERE instance_id = {instance} AND slot = {slot} AND counter = {counter} AND {server} = {home} {marked}
    RETURNING slot
), done AS (
    UPDATE {outbox}record SET status = 1, completed_at = {now}, next_attempt_at = NULL
    WHERE id IN ({ids}) AND attempts = {attempts} AND status IN (0, 4){events} AND EXISTS (SELECT FROM fence)
    RETURNING 1
)
SELECT (SELECT count(*) FROM fence), (SELECT count(*) FROM done),
       pg_stat_get_xact_tuples_returned('{outbox}record'::regclass) - scanned_before
FROM pg_stat_get_xact_tuples_returned('{outbox}record'::regclass) AS scanned_before
