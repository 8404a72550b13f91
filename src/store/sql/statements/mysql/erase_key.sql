-- The lock row of the strict order.
DELETE FROM {outbox}key WHERE record_key = $1
