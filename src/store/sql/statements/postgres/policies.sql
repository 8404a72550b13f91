-- The tables on which row-level security restricts this user: the name without the prefix, the qualified name, the user,
-- and the commands that no policy permits. A table is left out if every command is permitted for every row.
SELECT name, oid::regclass::text, quote_ident(current_user),
       coalesce(string_agg(verb, ', ' ORDER BY verb) FILTER (WHERE NOT is_permitted), '')
FROM (
    SELECT t.name, c.oid, v.verb, coalesce(bool_or(p.polpermissive), false) AS is_permitted,
           coalesce(bool_or(p.polpermissive AND p.is_true) AND NOT bool_or(NOT p.polpermissive AND NOT p.is_true), false) AS is_free
    FROM unnest(ARRAY['meta', 'record', 'archive', 'dead_letter', 'lane', 'instance', 'fence', 'partition', 'handler', 'dedup', 'start']) AS t (name)
    JOIN pg_class c ON c.oid = to_regclass('{outbox}' || t.name) AND c.relrowsecurity AND row_security_active(c.oid)
    CROSS JOIN (VALUES ('r', 'SELECT'), ('a', 'INSERT'), ('w', 'UPDATE'), ('d', 'DELETE')) AS v (code, verb)
    LEFT JOIN LATERAL (
        SELECT polpermissive, coalesce(pg_get_expr(coalesce(polqual, polwithcheck), polrelid) = 'true', false) AS is_true
        FROM pg_policy WHERE polrelid = c.oid AND polcmd::text IN ('*', v.code)
          AND EXISTS (SELECT FROM unnest(polroles) AS r (role) WHERE CASE WHEN role = 0 THEN true ELSE pg_has_role(role, 'USAGE') END)
    ) p ON true
    GROUP BY t.name, c.oid, v.verb
) commands GROUP BY name, oid HAVING NOT bool_and(is_free) ORDER BY name
