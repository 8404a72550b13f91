-- Locks the records of the list that are held, so that no worker fetches them before they are repaired.
SELECT id FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids}) AND {held} {lock}
