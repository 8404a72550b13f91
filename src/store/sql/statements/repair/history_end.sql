-- The highest ids that a replay starting now can include.
SELECT {max_id:{outbox}record}, {max_id:{outbox}archive}
