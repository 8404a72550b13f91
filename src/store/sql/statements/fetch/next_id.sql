-- The first record of any status after an id.
SELECT min(id) FROM {outbox}record WHERE id > {from}
