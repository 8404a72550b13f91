-- The number of the next rows from the id {to} downwards, and the lowest of them.
SELECT count(*), min(id) FROM (
    SELECT id FROM {outbox}{table} {by:PRIMARY} WHERE id <= {to} ORDER BY id DESC LIMIT {limit}) w
