-- For how long these records have been failing.
SELECT id, {age:failing_since} FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids}) AND failing_since IS NOT NULL
