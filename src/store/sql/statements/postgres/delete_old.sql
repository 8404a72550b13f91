-- Deletes rows whose retention is over, found by the inner statement. IN could be planned as a join that reads the table.
DELETE FROM {outbox}{table} WHERE {key} = ANY (ARRAY({find}))
