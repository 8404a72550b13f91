IF (SELECT schema_version FROM {outbox}meta) >= {number} THEN RETURN; END IF;
