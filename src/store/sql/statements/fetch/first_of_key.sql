-- The first pending record before this one that has its key. No index finds pending records by key, so it reads those of
-- the partition.
SELECT min(id + 0) FROM {outbox}record {by:{index}record_pending}
WHERE partition_no = (SELECT s.partition_no FROM {outbox}record s WHERE s.id = {to}) AND status = 0 AND id + 0 < {to}
  AND record_key = (SELECT s.record_key FROM {outbox}record s WHERE s.id = {to}){handlers}
