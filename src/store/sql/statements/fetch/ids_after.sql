-- The lowest id above a given one, and the highest id in the table.
SELECT {min_id:{outbox}record WHERE id > {from}}, {max_id:{outbox}record}
