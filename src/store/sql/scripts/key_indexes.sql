CREATE INDEX CONCURRENTLY {index}archive_key ON {outbox}archive (partition_no, id, hashtext(record_key))

CREATE INDEX CONCURRENTLY {index}dead_letter_key ON {outbox}dead_letter (partition_no, id, hashtext(record_key))

CREATE INDEX CONCURRENTLY {index}record_kept_key ON {outbox}record (partition_no, id, hashtext(record_key)) WHERE status = 1
