-- The indexes of migration 12 that are missing or invalid. That of kept records counts only if there are some.
SELECT name FROM (VALUES ('archive_key'), ('dead_letter_key'), ('record_kept_key')) AS wanted (name)
WHERE NOT EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass('{outbox}' || name) AND indisvalid)
  AND (name <> 'record_kept_key' OR (SELECT min(completed_at) FROM {outbox}record WHERE status = 1) IS NOT NULL)
