-- The procedures that this user may see. {given} is the database.
SELECT routine_name FROM information_schema.routines
WHERE routine_schema = {given} AND routine_type = 'PROCEDURE' AND routine_name LIKE '{index}%'
