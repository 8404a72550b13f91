-- Removes the outbox and all its records. Only the schema of outbox_meta is touched, whatever else is on the search path.
DO $removal$
DECLARE
    home CONSTANT regnamespace := (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('outbox_meta'));
BEGIN
    IF home IS NULL THEN RETURN; END IF;
    EXECUTE (SELECT coalesce('DROP FUNCTION ' || string_agg(oid::regprocedure::text, ', '), 'SELECT') FROM pg_proc
             WHERE pronamespace = home AND proname IN ('outbox_partition_in', 'outbox_partition_of', 'outbox_schedule', 'outbox_schedule_json', 'outbox_schedule_raw', 'outbox_wake', 'outbox_wake_in', 'outbox_wake_key', 'outbox_wake_key_in', 'outbox_write_event', 'outbox_xxh3_add64', 'outbox_xxh3_avalanche', 'outbox_xxh3_hash', 'outbox_xxh3_mix16', 'outbox_xxh3_mul128_fold64', 'outbox_xxh3_mul64', 'outbox_xxh3_read64'));
    EXECUTE (SELECT 'DROP TABLE ' || string_agg(oid::regclass::text, ', ') FROM pg_class
             WHERE relnamespace = home AND relname IN ('outbox_archive', 'outbox_dead_letter', 'outbox_dedup', 'outbox_fence', 'outbox_handler', 'outbox_instance', 'outbox_lane', 'outbox_meta', 'outbox_migration', 'outbox_partition', 'outbox_record', 'outbox_start'));
    EXECUTE format('DROP SEQUENCE IF EXISTS %1$s.outbox_record_id_seq; DROP DOMAIN IF EXISTS %1$s.outbox_text', home);
END
$removal$;
DROP TABLE IF EXISTS inbox_message;
DROP TABLE IF EXISTS inbox_meta;
