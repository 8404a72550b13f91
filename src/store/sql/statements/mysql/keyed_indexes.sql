-- Those of the table's indexes of migrations 8 and 12 that contain the key.
SHOW INDEX FROM {outbox}{table}
WHERE key_name IN ('{index}{table}_pending', '{index}{table}_keyed', '{index}{table}_key') AND column_name = 'record_key'
