-- {rows} are further parameters. A dedup key may have passed to another key since it was read.
DELETE FROM {outbox}dedup WHERE record_key = $1 AND dedup_key IN ({rows})
