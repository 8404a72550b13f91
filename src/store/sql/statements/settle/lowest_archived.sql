-- All ids below this one are unused in the archive.
SELECT {min_id:{outbox}archive}
