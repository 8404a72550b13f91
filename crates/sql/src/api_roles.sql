-- Revokes what default privileges have granted to the roles of an HTTP API, such as Supabase's: everything the first time,
-- and later only blanket grants, such as those on a restored dump.
DO $api_roles$
DECLARE
    granted record;
    is_first CONSTANT boolean := ({is_revoked}) = 0;
BEGIN
    IF is_first THEN
        -- The index only marks that this has run. Unlike a new column, it blocks no reader, and only the owner can create it.
        CREATE INDEX {marker} ON {meta} (schema_version);
    END IF;
    FOR granted IN
        SELECT c.oid::regclass AS object, c.relowner, r.rolname FROM pg_class c, pg_roles r
        WHERE {own_and_api} AND (is_first OR {is_blanket})
    LOOP
        -- Another user's REVOKE would succeed and change nothing.
        IF NOT pg_has_role(granted.relowner, 'USAGE') THEN RAISE insufficient_privilege; END IF;
        EXECUTE format('REVOKE ALL ON %s FROM %I CASCADE', granted.object, granted.rolname);
        IF NOT is_first THEN
            RAISE WARNING 'revoked the blanket grant of the API role % on %', granted.rolname, granted.object;
        END IF;
    END LOOP;
EXCEPTION WHEN insufficient_privilege OR read_only_sql_transaction THEN
    IF EXISTS (SELECT FROM pg_class c, aclexplode(c.relacl) AS acl, pg_roles r WHERE {own_and_api} AND r.oid = acl.grantee) THEN
        RAISE WARNING 'API roles keep their privileges on {meta} and its tables: to revoke them, migrate as the owner';
    END IF;
END $api_roles$;
