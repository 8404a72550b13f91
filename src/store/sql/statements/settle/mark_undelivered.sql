-- Marks records that this transaction has just completed without delivering them.
UPDATE {outbox}{table} {by:PRIMARY} SET undelivered = {given} WHERE id IN ({ids}) AND completed_at IS NOT NULL
