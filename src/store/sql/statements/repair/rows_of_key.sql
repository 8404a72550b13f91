-- The rows of a key in a range of ids, the newest first.
SELECT id FROM {outbox}{table} {by:PRIMARY} WHERE id BETWEEN {from} AND {to} AND record_key = $1 ORDER BY id DESC
