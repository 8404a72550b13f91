-- The path of the database, next to which the lock files are.
SELECT file FROM pragma_database_list WHERE name = 'main'
