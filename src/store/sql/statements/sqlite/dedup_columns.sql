-- A row that is no route, if dedup keys have the columns of schema 9. A producer has no privilege to read the version.
SELECT NULL, NULL FROM pragma_table_info('{index}dedup') WHERE name = 'shared_by'
