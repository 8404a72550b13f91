-- Tables without a version get one.
INSERT INTO {outbox}meta (id, schema_version, partition_count, partition_hash) VALUES (1, $1, $2, $3)
