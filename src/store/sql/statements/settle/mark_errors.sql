-- Stores the errors that have sent records to their fallbacks, once this transaction has completed them.
UPDATE {outbox}{table} {by:PRIMARY} SET last_error = CASE id {causes}END WHERE id IN ({ids}) AND completed_at IS NOT NULL
