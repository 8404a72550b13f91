-- Version 9 changes nothing that builds of version 8 rely on, so they keep running during a rollout.

-- The key of the events that were scheduled with a dedup key. NULL if they have several keys, or their producer is older.
ALTER TABLE {outbox}dedup ADD COLUMN record_key VARBINARY(255);
-- If several events share a dedup key, the number of their records that have not been cancelled.
ALTER TABLE {outbox}dedup ADD COLUMN shared_by BIGINT;

-- When a record first failed, or an open circuit began to hold it back. retry.max_unavailable counts from then.
ALTER TABLE {outbox}record ADD COLUMN failing_since DATETIME(6);

-- schedule_raw of version 7, which also stores that key. It has a new name because MySQL can only drop and create a procedure,
-- which would revoke the privileges of running producers.
DROP PROCEDURE IF EXISTS {outbox}schedule_event;
CREATE PROCEDURE {outbox}schedule_event(
    -- Longer than they may be, so that a server that truncates does not hide that they are too long.
    IN  record_type           VARCHAR(1024) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    IN  record_key            VARCHAR(1024) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    IN  payload               LONGBLOB,
    IN  content_type          VARCHAR(1024) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    IN  headers               LONGTEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    IN  event_id              VARCHAR(64) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    IN  delay_seconds         DOUBLE,
    IN  expires_after_seconds DOUBLE,
    IN  dedup_key             VARCHAR(1024) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    OUT scheduled             INT
)
MODIFIES SQL DATA SQL SECURITY INVOKER
BEGIN
    DECLARE key_partition SMALLINT;
    DECLARE event VARBINARY(64) DEFAULT UNHEX(REPLACE(COALESCE(event_id, UUID()), '-', ''));
    DECLARE header_values LONGTEXT CHARACTER SET utf8mb4;
    DECLARE n INT DEFAULT 0;
    DECLARE due_at, deadline DATETIME(6);
    DECLARE problem VARCHAR(128);

    SET headers = NULLIF(headers, 'null');
    IF COALESCE(OCTET_LENGTH(record_type), 0) NOT BETWEEN 1 AND 128 THEN
        SET problem = 'a record type has 1 to 128 bytes';
    ELSEIF payload IS NULL THEN
        SET problem = 'a payload is bytes, and not NULL';
    ELSEIF COALESCE(OCTET_LENGTH(content_type), 0) NOT BETWEEN 1 AND 128 OR content_type REGEXP '[^ -~]' THEN
        SET problem = 'a content type has 1 to 128 bytes of printable ASCII';
    ELSEIF event IS NULL OR OCTET_LENGTH(event) <> 16 THEN
        SET problem = 'an event id is a uuid, or NULL for a new one';
    ELSEIF OCTET_LENGTH(dedup_key) NOT BETWEEN 1 AND 255 OR INSTR(CAST(dedup_key AS BINARY), x'00') THEN
        SET problem = 'a dedup key has 1 to 255 bytes without NUL, or is NULL';
    ELSEIF ABS(delay_seconds) > 3153600000 OR ABS(expires_after_seconds) > 3153600000 THEN
        SET problem = 'a delay or a deadline is within 36500 days, or NULL';
    ELSEIF headers IS NOT NULL THEN
        IF JSON_VALID(headers) AND JSON_TYPE(headers) = 'OBJECT' THEN
            SET header_values = JSON_EXTRACT(headers, '$.*');
            WHILE n < COALESCE(JSON_LENGTH(header_values), 0) AND problem IS NULL DO
                IF JSON_TYPE(JSON_EXTRACT(header_values, CONCAT('$[', n, ']'))) <> 'STRING' THEN
                    SET problem = 'headers are a JSON object of strings, or NULL';
                END IF;
                SET n = n + 1;
            END WHILE;
        ELSE
            SET problem = 'headers are a JSON object of strings, or NULL';
        END IF;
    END IF;
    IF problem IS NOT NULL THEN
        SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = problem;
    END IF;
    -- Rejects a key that is empty or too long.
    CALL {index}partition_of(record_key, key_partition);
    -- OceanBase limits an INTERVAL to 32 bits, which is 35 minutes in microseconds.
    SET due_at = IF(delay_seconds > 0, TIMESTAMPADD(MICROSECOND, ROUND(delay_seconds * 1000000), UTC_TIMESTAMP(6)), NULL);
    SET deadline = TIMESTAMPADD(MICROSECOND, ROUND(expires_after_seconds * 1000000), UTC_TIMESTAMP(6));

    -- An error undoes only its own statement, and a dedup key without its records would lose the event.
    IF dedup_key IS NOT NULL THEN
        BEGIN
            DECLARE EXIT HANDLER FOR 1305
                SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'a dedup key needs a transaction: call START TRANSACTION first';
            SAVEPOINT keylane_schedule;
            ROLLBACK TO SAVEPOINT keylane_schedule;
        END;
    END IF;
    writing: BEGIN
        DECLARE EXIT HANDLER FOR SQLEXCEPTION
        BEGIN
            IF dedup_key IS NOT NULL THEN
                BEGIN
                    -- A deadlock has rolled back the whole transaction.
                    DECLARE CONTINUE HANDLER FOR 1305 BEGIN END;
                    ROLLBACK TO SAVEPOINT keylane_schedule;
                END;
            END IF;
            RESIGNAL;
        END;
        SET scheduled = 0;
        IF dedup_key IS NOT NULL THEN
            INSERT IGNORE INTO {index}dedup (dedup_key, record_key) VALUES (dedup_key, record_key);
            IF ROW_COUNT() = 0 THEN
                LEAVE writing;
            END IF;
        END IF;
        INSERT INTO {index}record (
            event_id, partition_no, record_key, handler, record_type, content_type, payload, headers,
            status, next_attempt_at, expires_at, dedup_key
        )
        SELECT
            event, key_partition, record_key, listed.handler, record_type, content_type, payload, headers,
            IF(due_at IS NULL, 0, 4), due_at, deadline, IF(due_at IS NULL, NULL, dedup_key)
        FROM {index}handler AS listed
        WHERE record_type LIKE REPLACE(REPLACE(listed.record_type, '_', '|_'), '*', '%') ESCAPE '|'
        GROUP BY listed.handler
        ORDER BY listed.handler;
        SET scheduled = ROW_COUNT();
        IF scheduled = 0 THEN
            SET problem = CONCAT('no handler is listed for the record type "', LEFT(record_type, 64), '"');
            SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = problem;
        END IF;
    END writing;
END;

-- MariaDB can replace schedule_raw itself. It cannot call the new procedure, on which running producers have no privilege.
SET @keylane_replace = CONCAT_WS(' ',
    'CREATE OR REPLACE PROCEDURE {outbox}schedule_raw(',
        'IN  record_type           VARCHAR(1024) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,',
        'IN  record_key            VARCHAR(1024) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,',
        'IN  payload               LONGBLOB,',
        'IN  content_type          VARCHAR(1024) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,',
        'IN  headers               LONGTEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,',
        'IN  event_id              VARCHAR(64) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,',
        'IN  delay_seconds         DOUBLE,',
        'IN  expires_after_seconds DOUBLE,',
        'IN  dedup_key             VARCHAR(1024) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,',
        'OUT scheduled             INT',
    ')',
    'MODIFIES SQL DATA SQL SECURITY INVOKER',
    'BEGIN',
        'DECLARE key_partition SMALLINT;',
        'DECLARE event VARBINARY(64) DEFAULT UNHEX(REPLACE(COALESCE(event_id, UUID()), ''-'', ''''));',
        'DECLARE header_values LONGTEXT CHARACTER SET utf8mb4;',
        'DECLARE n INT DEFAULT 0;',
        'DECLARE due_at, deadline DATETIME(6);',
        'DECLARE problem VARCHAR(128);',
        'SET headers = NULLIF(headers, ''null'');',
        'IF COALESCE(OCTET_LENGTH(record_type), 0) NOT BETWEEN 1 AND 128 THEN',
            'SET problem = ''a record type has 1 to 128 bytes'';',
        'ELSEIF payload IS NULL THEN',
            'SET problem = ''a payload is bytes, and not NULL'';',
        'ELSEIF COALESCE(OCTET_LENGTH(content_type), 0) NOT BETWEEN 1 AND 128 OR content_type REGEXP ''[^ -~]'' THEN',
            'SET problem = ''a content type has 1 to 128 bytes of printable ASCII'';',
        'ELSEIF event IS NULL OR OCTET_LENGTH(event) <> 16 THEN',
            'SET problem = ''an event id is a uuid, or NULL for a new one'';',
        'ELSEIF OCTET_LENGTH(dedup_key) NOT BETWEEN 1 AND 255 OR INSTR(CAST(dedup_key AS BINARY), x''00'') THEN',
            'SET problem = ''a dedup key has 1 to 255 bytes without NUL, or is NULL'';',
        'ELSEIF ABS(delay_seconds) > 3153600000 OR ABS(expires_after_seconds) > 3153600000 THEN',
            'SET problem = ''a delay or a deadline is within 36500 days, or NULL'';',
        'ELSEIF headers IS NOT NULL THEN',
            'IF JSON_VALID(headers) AND JSON_TYPE(headers) = ''OBJECT'' THEN',
                'SET header_values = JSON_EXTRACT(headers, ''$.*'');',
                'WHILE n < COALESCE(JSON_LENGTH(header_values), 0) AND problem IS NULL DO',
                    'IF JSON_TYPE(JSON_EXTRACT(header_values, CONCAT(''$['', n, '']''))) <> ''STRING'' THEN',
                        'SET problem = ''headers are a JSON object of strings, or NULL'';',
                    'END IF;',
                    'SET n = n + 1;',
                'END WHILE;',
            'ELSE',
                'SET problem = ''headers are a JSON object of strings, or NULL'';',
            'END IF;',
        'END IF;',
        'IF problem IS NOT NULL THEN',
            'SIGNAL SQLSTATE ''45000'' SET MESSAGE_TEXT = problem;',
        'END IF;',
        'CALL {index}partition_of(record_key, key_partition);',
        'SET due_at = IF(delay_seconds > 0, TIMESTAMPADD(MICROSECOND, ROUND(delay_seconds * 1000000), UTC_TIMESTAMP(6)), NULL);',
        'SET deadline = TIMESTAMPADD(MICROSECOND, ROUND(expires_after_seconds * 1000000), UTC_TIMESTAMP(6));',
        'IF dedup_key IS NOT NULL THEN',
            'BEGIN',
                'DECLARE EXIT HANDLER FOR 1305',
                    'SIGNAL SQLSTATE ''45000'' SET MESSAGE_TEXT = ''a dedup key needs a transaction: call START TRANSACTION first'';',
                'SAVEPOINT keylane_schedule;',
                'ROLLBACK TO SAVEPOINT keylane_schedule;',
            'END;',
        'END IF;',
        'writing: BEGIN',
            'DECLARE EXIT HANDLER FOR SQLEXCEPTION',
            'BEGIN',
                'IF dedup_key IS NOT NULL THEN',
                    'BEGIN',
                        'DECLARE CONTINUE HANDLER FOR 1305 BEGIN END;',
                        'ROLLBACK TO SAVEPOINT keylane_schedule;',
                    'END;',
                'END IF;',
                'RESIGNAL;',
            'END;',
            'SET scheduled = 0;',
            'IF dedup_key IS NOT NULL THEN',
                'INSERT IGNORE INTO {index}dedup (dedup_key, record_key) VALUES (dedup_key, record_key);',
                'IF ROW_COUNT() = 0 THEN',
                    'LEAVE writing;',
                'END IF;',
            'END IF;',
            'INSERT INTO {index}record (',
                'event_id, partition_no, record_key, handler, record_type, content_type, payload, headers,',
                'status, next_attempt_at, expires_at, dedup_key',
            ')',
            'SELECT',
                'event, key_partition, record_key, listed.handler, record_type, content_type, payload, headers,',
                'IF(due_at IS NULL, 0, 4), due_at, deadline, IF(due_at IS NULL, NULL, dedup_key)',
            'FROM {index}handler AS listed',
            'WHERE record_type LIKE REPLACE(REPLACE(listed.record_type, ''_'', ''|_''), ''*'', ''%'') ESCAPE ''|''',
            'GROUP BY listed.handler',
            'ORDER BY listed.handler;',
            'SET scheduled = ROW_COUNT();',
            'IF scheduled = 0 THEN',
                'SET problem = CONCAT(''no handler is listed for the record type "'', LEFT(record_type, 64), ''"'');',
                'SIGNAL SQLSTATE ''45000'' SET MESSAGE_TEXT = problem;',
            'END IF;',
        'END writing;',
    'END'
);
-- Only MariaDB executes these comments. What remains is a no-op, because MySQL rejects an empty statement. A prepared
-- no-op would be plainer, but EXECUTE can crash seekdb.
SET /*M! STATEMENT */ sql_notes = @@sql_notes /*M! FOR EXECUTE IMMEDIATE @keylane_replace */;

-- Running processes look for the new columns when this count changes.
UPDATE {outbox}meta SET cluster_changes = cluster_changes + 1 WHERE id = 1;

UPDATE {outbox}meta SET schema_version = 9 WHERE id = 1;
