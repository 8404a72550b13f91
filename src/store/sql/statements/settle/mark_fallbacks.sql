-- Marks records that this transaction has just completed after their fallback.
UPDATE {outbox}{table} {by:PRIMARY} SET by_fallback = 1 WHERE id IN ({ids}) AND completed_at IS NOT NULL
