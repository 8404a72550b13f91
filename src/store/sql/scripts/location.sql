SELECT current_database()::text,
       coalesce((SELECT nspname FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
                 WHERE pg_class.oid = to_regclass('{index}record')), current_schema())::text,
       array_to_string(current_schemas(false), chr(10))
