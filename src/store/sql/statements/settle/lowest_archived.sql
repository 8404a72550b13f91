-- All ids below this one are unused in the archive.
SELECT min(id) FROM {outbox}archive
