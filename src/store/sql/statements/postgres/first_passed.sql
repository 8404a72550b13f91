-- For the keys of some records, the first record of each handler that is pending or due for its first attempt, outside of
-- a list. Each key takes a pass over its partition in the index, which has the hash. Beyond eight keys, one pass over the
-- partition's rows is cheaper.
-- Delayed records have an index by key. The ranges and orders pin the partial indexes. The last IS TRUE makes the keys a hashed
-- subquery: as a join, stale statistics could have them searched for each row.
WITH picked AS MATERIALIZED (SELECT partition_no, record_key FROM {outbox}record WHERE id IN ({ids}))
SELECT min(r.id), r.partition_no::int8, r.record_key, r.handler
FROM (SELECT pending.*
      FROM unnest(ARRAY[{partitions}]::int2[]) AS p (no)
      CROSS JOIN LATERAL (
          SELECT array_agg(DISTINCT hashtext(record_key)) AS hashes FROM picked WHERE partition_no = p.no
      ) AS keys
      CROSS JOIN unnest(CASE WHEN cardinality(hashes) > 8 THEN ARRAY[NULL::int4] ELSE hashes END) AS k (hash)
      CROSS JOIN LATERAL (
          SELECT id, partition_no, record_key, handler FROM {outbox}record
          WHERE partition_no BETWEEN p.no AND p.no AND status = 0 AND id < {to}
            AND hashtext(record_key) BETWEEN coalesce(k.hash, x'80000000'::int4) AND coalesce(k.hash, x'7FFFFFFF'::int4)
          ORDER BY partition_no, id
      ) AS pending
      UNION ALL
      SELECT due.*
      FROM (SELECT DISTINCT partition_no, record_key FROM picked) AS k
      CROSS JOIN LATERAL (
          SELECT id, partition_no, record_key, handler FROM {outbox}record
          WHERE partition_no = k.partition_no AND record_key BETWEEN k.record_key AND k.record_key AND status = 4
            AND (next_attempt_at <= statement_timestamp() AND last_error IS NULL AND id < {to}) IS TRUE
          ORDER BY record_key
      ) AS due) r
WHERE (r.record_key IN (SELECT record_key FROM picked)) IS TRUE AND r.id NOT IN ({skip})
GROUP BY r.partition_no, r.record_key, r.handler
