-- A process that only schedules.
GRANT USAGE ON SCHEMA {schema} TO {to};
GRANT INSERT ON {outbox}record, {outbox}dedup TO {to};
GRANT SELECT ON {outbox}handler TO {to};
GRANT USAGE ON SEQUENCE {outbox}record_id_seq TO {to};
-- For scheduling from SQL where PUBLIC may not execute functions.
GRANT EXECUTE ON FUNCTION {outbox}schedule(text, text, jsonb, jsonb, uuid), {outbox}schedule({outbox}text, text, json, json, uuid), {outbox}schedule({outbox}text, {outbox}text, json, jsonb, uuid), {outbox}schedule({outbox}text, {outbox}text, jsonb, json, uuid) TO {to};
GRANT EXECUTE ON FUNCTION {outbox}wake, {outbox}partition_of, {outbox}xxh3_add64, {outbox}xxh3_mul64, {outbox}xxh3_mul128_fold64, {outbox}xxh3_read64, {outbox}xxh3_mix16, {outbox}xxh3_avalanche TO {to};
GRANT EXECUTE ON FUNCTION {outbox}schedule_raw, {outbox}write_event, {outbox}partition_in, {outbox}wake_in, {outbox}xxh3_hash TO {to};
