-- The completed records of the list that their handlers have skipped.
SELECT id FROM {outbox}{table} {by:PRIMARY} WHERE id IN ({ids}) AND undelivered = 2
