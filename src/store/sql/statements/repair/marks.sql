-- The records of the list that were completed without a delivery, and how.
SELECT id, {int:undelivered} FROM {outbox}{table} {by:PRIMARY} WHERE id IN ({ids}) AND undelivered IS NOT NULL
