-- A row if migration 8 has left the index of pending records without the key. It is 1 if the replacement is ready.
SELECT (SELECT count(*) FROM pg_index WHERE indexrelid = to_regclass('{outbox}record_keyed') AND indisvalid)
FROM pg_index WHERE indexrelid = to_regclass('{outbox}record_pending') AND indnatts = 2
  AND (SELECT schema_version FROM {outbox}meta WHERE id = 1) >= 8
