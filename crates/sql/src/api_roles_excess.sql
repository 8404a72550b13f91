WITH named_role AS (SELECT oid, rolname::text FROM pg_roles WHERE rolname IN ('anon', 'authenticated', 'web_anon', 'anonymous')),
api_role AS (SELECT * FROM named_role UNION ALL SELECT 0, 'PUBLIC' WHERE EXISTS (SELECT FROM named_role)),
held AS (
    SELECT DISTINCT c.oid, c.relowner, r.rolname, acl.privilege_type
    FROM pg_class c CROSS JOIN LATERAL (SELECT c.relacl UNION ALL SELECT attacl FROM pg_attribute WHERE attrelid = c.oid) AS lists (list)
    CROSS JOIN aclexplode(list) AS acl JOIN api_role r ON r.oid = acl.grantee AND r.oid <> c.relowner
    WHERE c.oid IN ({tables})
),
chosen AS (
    SELECT rolname FROM held GROUP BY rolname
    HAVING count(*) = {documented}
       AND bool_and(privilege_type = 'SELECT' OR oid <> '{meta}'::regclass AND privilege_type IN ('INSERT', 'UPDATE', 'DELETE'))
)
SELECT DISTINCT oid::regclass AS object, relowner, rolname FROM held WHERE {is_first} OR rolname NOT IN (SELECT rolname FROM chosen)
