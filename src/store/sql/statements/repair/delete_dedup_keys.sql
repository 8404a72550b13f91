-- {rows} are parameters.
DELETE FROM {outbox}dedup WHERE dedup_key IN ({rows})
