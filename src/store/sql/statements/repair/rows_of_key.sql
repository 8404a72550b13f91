-- The rows of a key in a range of ids, the newest first. {given} says whether a row is undelivered.
SELECT id, CASE WHEN {given} THEN handler END FROM {outbox}{table} {by:PRIMARY}
WHERE id BETWEEN {from} AND {to} AND record_key = $1 ORDER BY id DESC
