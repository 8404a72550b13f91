-- As list_ready, of the first pending record outside of a list.
SELECT id, {int:partition_no}, record_key, handler FROM {outbox}record {by:PRIMARY}
WHERE id >= {from} AND id <= {to} AND status + 0 = 0{handlers} AND partition_no + 0 IN ({partitions}) AND id + 0 NOT IN ({skip})
ORDER BY id LIMIT 1
