-- Takes the table's exclusive lock and releases it. On InnoDB it changes nothing.
ALTER TABLE {outbox}{table} ENABLE KEYS
