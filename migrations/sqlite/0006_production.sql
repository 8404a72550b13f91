-- Version 6 only adds, so builds of version 5 keep running during a rollout.

UPDATE {outbox}meta SET schema_version = 6 WHERE id = 1;
