-- The fence rows of a process that joins. Called by ClusterStore::join.
INSERT INTO {outbox}fence (instance_id, slot, counter) VALUES {rows}
