-- Deletes those of these rates that are still idle for {given} microseconds.
DELETE FROM {outbox}rate WHERE name IN ({keys}) AND reserved_until < {epoch:{now}} - {given}
