-- Revokes what default privileges have granted to the roles of an HTTP API, such as Supabase's. After the first time, a role keeps
-- its privileges if they are exactly those of a user of these tables, which no blanket grant gives.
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
{excess}
    LOOP
        -- Another user's REVOKE would succeed and change nothing.
        IF NOT pg_has_role(granted.relowner, 'USAGE') THEN RAISE insufficient_privilege; END IF;
        EXECUTE format('REVOKE ALL ON %s FROM %s CASCADE', granted.object, granted.rolname);
        IF NOT is_first THEN
            RAISE WARNING 'revoked the privileges of the API role % on %: it may have only SELECT on {meta}, with SELECT, INSERT, UPDATE and DELETE on the other tables',
                granted.rolname, granted.object;
        END IF;
    END LOOP;
EXCEPTION WHEN insufficient_privilege OR read_only_sql_transaction THEN
    IF EXISTS (
{excess}
    ) THEN
        RAISE WARNING 'API roles keep their privileges on {meta} and its tables: to revoke them, migrate as the owner';
    END IF;
END $api_roles$;
