-- A row if `migrate` has run migration 10. Tables that a DBA has made have no history.
SELECT version FROM {outbox}migration WHERE version = 10 AND success
