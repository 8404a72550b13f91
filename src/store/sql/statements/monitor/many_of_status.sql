-- A row if the records with the status {given} are too many for one search.
SELECT id FROM {outbox}record {by:{index}record_pending} WHERE status = {given} AND partition_no IN ({partitions})
LIMIT 1 OFFSET {candidates}
