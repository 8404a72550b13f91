-- A worker in claimed mode. No statement of the cluster matches its state.
INSERT INTO {outbox}instance (report, instance_id, name, version, state, reported_at)
VALUES ($1, $2, $3, $4, 'CLAIMING', {now})
