-- move_marked_fence and complete_delete in one statement, for a transactional handler. Nothing is deleted unless the
-- fence row has moved. The last column counts the rows of a table scan, if the plan has one.
WITH fence AS (
    UPDATE {outbox}fence SET counter = counter + 1
    WHERE instance_id = {instance} AND slot = {slot} AND counter = {counter} AND {server} = {home} {marked}
    RETURNING slot
), done AS (
    DELETE FROM {outbox}record
    WHERE id IN ({ids}) AND attempts = {attempts} AND status IN (0, 4){events} AND EXISTS (SELECT FROM fence)
    RETURNING 1
)
SELECT (SELECT count(*) FROM fence), (SELECT count(*) FROM done),
       pg_stat_get_xact_tuples_returned('{outbox}record'::regclass) - scanned_before
FROM pg_stat_get_xact_tuples_returned('{outbox}record'::regclass) AS scanned_before
