-- The indexes of migration 12 that are missing.
SELECT column1 FROM (VALUES ('archive_key'), ('dead_letter_key'), ('record_kept_key'))
WHERE NOT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = '{index}' || column1)
