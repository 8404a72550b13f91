-- The next rows from the id {to} downwards, each with its handler, and with its stage unless it is completed.
SELECT id, handler, CASE WHEN status <> 1 THEN {stage:next_attempt_at <= {now}} END
FROM {outbox}record {by:PRIMARY} WHERE id <= {to} ORDER BY id DESC LIMIT {limit}
