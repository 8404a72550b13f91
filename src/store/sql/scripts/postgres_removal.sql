-- Removes the outbox and all its records. Only the schema of {index}meta is touched, whatever else is on the search path.
DO $removal$
DECLARE
    home CONSTANT regnamespace := (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('{outbox}meta'));
BEGIN
    IF home IS NULL THEN RETURN; END IF;
    EXECUTE (SELECT coalesce('DROP FUNCTION ' || string_agg(oid::regprocedure::text, ', '), 'SELECT') FROM pg_proc
             WHERE pronamespace = home AND proname IN ({functions}));
    EXECUTE (SELECT 'DROP TABLE ' || string_agg(oid::regclass::text, ', ') FROM pg_class
             WHERE relnamespace = home AND relname IN ({tables}));
    EXECUTE format('DROP SEQUENCE IF EXISTS %1$s.{index}record_id_seq; DROP DOMAIN IF EXISTS %1$s.{index}text', home);
END
$removal$;
