-- The step of ids in this session. The server's default can change while the workers run, and applies on reconnect.
SELECT CAST(@@auto_increment_increment AS SIGNED)
