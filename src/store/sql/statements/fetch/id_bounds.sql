-- The lowest and the highest id in the table.
SELECT (SELECT min(id) FROM {outbox}record), (SELECT max(id) FROM {outbox}record)
