-- The records of the list that have not been deleted.
SELECT id FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids})
