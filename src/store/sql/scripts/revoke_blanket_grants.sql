-- Revokes all privileges of a role of an HTTP API that has more than a producer's. It stays a producer if it can fire a trigger that
-- needs that.
DO $blanket_grants$
DECLARE
    granted record;
BEGIN
    -- Concurrent changes of a table's privileges would fail.
    PERFORM pg_advisory_xact_lock(hashtextextended('keylane blanket grants', 0));
    FOR granted IN
{find}
    LOOP
        EXECUTE format('REVOKE %s ON %s FROM %s CASCADE', granted.privileges, granted.object, granted.rolname);
    END LOOP;
END $blanket_grants$;
