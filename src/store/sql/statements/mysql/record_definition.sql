-- The definition of the record table, in which OceanBase shows how it allocates ids.
SHOW CREATE TABLE {outbox}record
