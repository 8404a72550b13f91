-- A row if a table has more than {limit} rows.
SELECT 1 FROM (SELECT 1 FROM {outbox}record LIMIT 1 OFFSET {limit})
UNION ALL SELECT 1 FROM (SELECT 1 FROM {outbox}archive LIMIT 1 OFFSET {limit})
UNION ALL SELECT 1 FROM (SELECT 1 FROM {outbox}dead_letter LIMIT 1 OFFSET {limit})
