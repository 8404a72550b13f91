WITH RECURSIVE named_role AS (
    SELECT oid, rolname::text FROM pg_roles WHERE rolname IN ('anon', 'authenticated', 'web_anon', 'anonymous')
),
api_role AS (SELECT * FROM named_role UNION ALL SELECT 0, 'PUBLIC' WHERE EXISTS (SELECT FROM named_role)),
-- Each table, the privilege that every producer needs, and those that one needs to cancel.
own AS (
    SELECT c.oid, c.relowner, c.relnamespace, c.relacl, listed.*
    FROM (VALUES ('record', 'INSERT', ARRAY['SELECT', 'UPDATE', 'DELETE']), ('dedup', 'INSERT', ARRAY['SELECT', 'DELETE']),
                 ('handler', 'SELECT', NULL), ('record_id_seq', 'USAGE', NULL)
          UNION ALL SELECT unnest(ARRAY['meta', 'archive', 'dead_letter', 'lane', 'instance', 'fence', 'partition', 'start',
                                        'migration', 'periodic', 'rate']), '', NULL) AS listed (name, of_producer, to_cancel)
    JOIN pg_class c ON c.relname = '{index}' || listed.name
     AND c.relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('{outbox}meta'))
),
held AS (
    SELECT own.*, acl.privilege_type, r.oid AS grantee, r.rolname
    FROM own CROSS JOIN LATERAL (SELECT own.relacl UNION ALL SELECT attacl FROM pg_attribute WHERE attrelid = own.oid) AS lists (list)
    CROSS JOIN aclexplode(list) AS acl JOIN api_role r ON r.oid = acl.grantee AND r.oid <> own.relowner
),
-- Every blanket grant reaches a table that no producer needs. The history of migrations does not count, because sqlx may create it
-- with the default privileges long after a producer was chosen.
blanket AS (
    SELECT grantee FROM held WHERE name <> 'migration' AND privilege_type <> ALL (array_append(to_cancel, of_producer))
),
by_default AS (
    SELECT DISTINCT acl.grantee
    FROM own JOIN pg_default_acl d ON d.defaclrole = own.relowner AND d.defaclnamespace IN (0, own.relnamespace)
    CROSS JOIN aclexplode(d.defaclacl) AS acl JOIN named_role r ON r.oid = acl.grantee
    WHERE own.name = 'record' AND acl.privilege_type IN ('DELETE', 'TRUNCATE')
),
-- Migration 11, as released, has made a producer of every role with such default privileges. If one of them is none, the
-- others were chosen, as was a role that may also read records. Once migration 12 has added its column, all were chosen.
left_by_11 AS (
    SELECT grantee FROM by_default
    WHERE NOT EXISTS (SELECT grantee FROM by_default EXCEPT SELECT grantee FROM held WHERE name = 'record' AND privilege_type = 'INSERT')
      AND NOT EXISTS (SELECT FROM own JOIN pg_attribute ON attrelid = own.oid WHERE own.name = 'archive' AND attname = 'last_error')
    EXCEPT SELECT grantee FROM held WHERE name = 'record' AND privilege_type = 'SELECT'
),
-- The routines that run with their caller's privileges. PostgreSQL does not record what a body calls, so its words must do.
invoker AS MATERIALIZED (
    SELECT oid, lower(proname) AS name, regexp_split_to_array(lower(pg_get_functiondef(oid)), '[^[:alnum:]_]+') AS words
    FROM pg_proc WHERE NOT prosecdef AND prokind IN ('f', 'p')
     AND pronamespace NOT IN ('pg_catalog'::regnamespace, 'information_schema'::regnamespace)
),
scheduling AS (
    SELECT oid, name FROM invoker WHERE '{index}record' = ANY (words)
    UNION SELECT caller.oid, caller.name FROM invoker caller
    JOIN scheduling called ON caller.words @> regexp_split_to_array(called.name, '[^[:alnum:]_]+')
),
-- The tables with a trigger that schedules, and the views through which they may be written.
firing AS (
    SELECT tgrelid AS oid FROM pg_trigger WHERE tgfoid IN (SELECT oid FROM scheduling)
    UNION SELECT w.ev_class FROM firing
    JOIN pg_depend d ON d.refobjid = firing.oid AND d.refclassid = 'pg_class'::regclass AND d.classid = 'pg_rewrite'::regclass
    JOIN pg_rewrite w ON w.oid = d.objid
)
SELECT oid::regclass::text AS object, rolname, string_agg(DISTINCT privilege_type, ', ') AS privileges
FROM held
WHERE CASE
    WHEN name <> 'migration' AND grantee NOT IN (SELECT grantee FROM blanket)
        AND NOT (privilege_type = of_producer AND grantee IN (SELECT grantee FROM left_by_11)) THEN false
    WHEN privilege_type <> of_producer THEN true
    ELSE NOT EXISTS (
        -- Each API role may rely on the privileges of PUBLIC, which is 0.
        SELECT FROM firing JOIN pg_class t ON t.oid = firing.oid JOIN named_role caller ON grantee IN (0, caller.oid)
        WHERE (has_any_column_privilege(caller.oid, t.oid, 'INSERT, UPDATE') OR has_table_privilege(caller.oid, t.oid, 'DELETE'))
          -- Row-level security allows no write without a policy for the role, or for PUBLIC.
          AND (NOT t.relrowsecurity OR EXISTS (
              SELECT FROM pg_policy p, unnest(p.polroles) AS covered WHERE p.polrelid = t.oid AND p.polcmd <> 'r'
                 AND CASE covered WHEN 0 THEN true ELSE pg_has_role(caller.oid, covered, 'USAGE') END)))
END
GROUP BY oid, rolname ORDER BY 1, 2
