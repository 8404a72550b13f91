-- The first pending record of all given partitions, without those in $2, with the snapshot that sees it and the server.
-- For many partitions it tries the lowest 256 rows first: an old transaction can retain millions of dead rows, which
-- the primary key passes in table order, whereas the partition index visits a page for each.
SELECT CASE WHEN cardinality($1::int2[]) >= 64 AND (lowest.head IS NOT NULL OR lowest.seen < 256) THEN lowest.head
       ELSE (SELECT min(head.id)
             FROM unnest($1::int2[]) AS p (no)
             CROSS JOIN LATERAL (
                 SELECT o.id FROM {outbox}record o
                 WHERE o.partition_no BETWEEN p.no AND p.no AND o.status = 0 AND o.id NOT IN (SELECT unnest($2::int8[])){handlers}
                 ORDER BY o.partition_no, o.id LIMIT 1
             ) AS head) END,
       pg_current_snapshot()::text, {server}
FROM (SELECT min(id) FILTER (WHERE status = 0 AND partition_no = ANY ($1::int2[]){handlers}) AS head, count(*) AS seen
      FROM (SELECT id, status, partition_no, handler FROM {outbox}record
            WHERE cardinality($1::int2[]) >= 64 AND id NOT IN (SELECT unnest($2::int8[]))
            ORDER BY id LIMIT 256) AS rows) AS lowest
