-- A row if the table is large enough for an index build to take time.
SELECT 1 FROM {outbox}{table} LIMIT 1 OFFSET 1000
