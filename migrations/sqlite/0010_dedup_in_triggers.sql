-- Version 10 replaces procedures of MariaDB. The other databases only keep the same number.

UPDATE {outbox}meta SET schema_version = 10 WHERE id = 1;
