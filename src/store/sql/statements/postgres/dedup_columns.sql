-- A row that is no route, if dedup keys have the columns of schema 9. A producer has no privilege to read the version.
SELECT NULL::text, NULL::text FROM pg_attribute WHERE attrelid = to_regclass('{outbox}dedup') AND attname = 'shared_by'
