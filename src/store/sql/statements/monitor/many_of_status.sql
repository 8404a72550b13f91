-- A row if in_stage reads only some of the records with the status {given}.
SELECT id FROM {outbox}record {by:{index}record_pending} WHERE status = {given} AND partition_no IN ({partitions})
LIMIT 1 OFFSET {candidates}
