-- Autovacuum yields only to a request that has waited for deadlock_timeout. This lock conflicts with autovacuum but with no writer,
-- so it can wait that long.
DO $lock_altered$
DECLARE
    brief CONSTANT text := current_setting('lock_timeout');
    altered regclass;
BEGIN
    PERFORM set_config('lock_timeout', (setting::int8 + 2000)::text, true) FROM pg_settings WHERE name = 'deadlock_timeout';
    FOR altered IN SELECT to_regclass(name) FROM unnest(ARRAY[{tables}]) AS name WHERE to_regclass(name) IS NOT NULL LOOP
        -- A concurrent build would wait for this transaction's snapshot, and become the victim of the deadlock.
        IF EXISTS (SELECT FROM pg_stat_progress_create_index JOIN pg_locks USING (pid)
                   WHERE datname = current_database() AND relation = altered) THEN
            RAISE lock_not_available USING MESSAGE = format('an index is being built on %s', altered);
        END IF;
        EXECUTE format('LOCK TABLE %s IN SHARE UPDATE EXCLUSIVE MODE', altered);
    END LOOP;
    PERFORM set_config('lock_timeout', brief, true);
END
$lock_altered$;
