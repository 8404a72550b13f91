-- The lowest id above a given one, and the highest id in the table.
SELECT (SELECT min(id) FROM {outbox}record WHERE id > {from}), (SELECT max(id) FROM {outbox}record)
