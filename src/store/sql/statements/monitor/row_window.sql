-- The number of the next rows after an id, and the highest of them.
SELECT count(*), max(id) FROM (SELECT id FROM {outbox}record {by:PRIMARY} WHERE id > {from} ORDER BY id LIMIT {limit}) w
