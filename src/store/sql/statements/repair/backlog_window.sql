-- The next rows from the id {to} downwards, each with its handler and type, and with its stage unless it is completed.
SELECT id, handler, record_type, CASE WHEN status <> 1 THEN {stage:next_attempt_at <= {now}} END
FROM {outbox}record {by:PRIMARY} WHERE id <= {to} ORDER BY id DESC LIMIT {limit}
