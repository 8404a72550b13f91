-- A row unless the indexes of migration 12 exist, which never leaves them out here.
SELECT 'archive_key' FROM {outbox}meta WHERE id = 1 AND schema_version < 12
