-- The records of the list that have not been deleted.
-- The column outside the index keeps MySQL from scanning the whole index when its statistics are stale.
SELECT id, attempts FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids})
