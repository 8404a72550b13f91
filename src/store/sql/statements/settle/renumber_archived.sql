-- Older events make room for records that have been given their ids.
UPDATE {outbox}archive {by:PRIMARY} SET id = {from} - id WHERE id IN ({ids})
