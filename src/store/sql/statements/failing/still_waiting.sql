-- Those of these records that have neither ended nor failed permanently.
SELECT id FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids}) AND status + 0 IN (0, 3, 4)
