-- As work_delete, but the records move to the archive.
WITH fence AS (
    UPDATE {outbox}fence SET counter = counter + 1
    WHERE instance_id = {instance} AND slot = {slot} AND counter = {counter} AND {server} = {home} {marked}
    RETURNING slot
), done AS (
    DELETE FROM {outbox}record
    WHERE id IN ({ids}) AND attempts = {attempts} AND status IN (0, 4){events} AND EXISTS (SELECT FROM fence)
    RETURNING *
), archived AS (
    INSERT INTO {outbox}archive
           (id, created_at, event_id, attempts, partition_no, record_key, handler, record_type, content_type, payload, headers{error_column})
    SELECT id, created_at, event_id, attempts, partition_no, record_key, handler, record_type, content_type, payload, headers{error_column}
    FROM done
)
SELECT (SELECT count(*) FROM fence), (SELECT count(*) FROM done),
       pg_stat_get_xact_tuples_returned('{outbox}record'::regclass) - scanned_before
FROM pg_stat_get_xact_tuples_returned('{outbox}record'::regclass) AS scanned_before
