-- The highest ids that a replay starting now can include.
SELECT (SELECT max(id) FROM {outbox}record), (SELECT max(id) FROM {outbox}archive)
