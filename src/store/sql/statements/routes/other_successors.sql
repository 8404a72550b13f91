-- Whether publish_successor would change anything.
SELECT 1 FROM {outbox}handler WHERE handler = $1 AND (successor IS NULL OR successor <> $2)
