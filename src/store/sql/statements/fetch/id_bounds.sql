-- The lowest and the highest id in the table.
SELECT {min_id:{outbox}record}, {max_id:{outbox}record}
