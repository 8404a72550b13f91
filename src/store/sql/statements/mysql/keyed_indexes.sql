-- The index of pending records and its replacement, as far as they contain the key.
SHOW INDEX FROM {outbox}record WHERE key_name IN ('{index}record_pending', '{index}record_keyed') AND column_name = 'record_key'
