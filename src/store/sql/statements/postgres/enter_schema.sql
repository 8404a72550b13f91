-- Puts the schema of the tables first in the search path, so that a migration creates nothing in another one. {given} is
-- whether that ends with the transaction.
SELECT set_config('search_path', concat_ws(', ', relnamespace::regnamespace, nullif(current_setting('search_path'), '')), {given})
FROM pg_class WHERE oid = '{outbox}meta'::regclass AND relnamespace::regnamespace::text <> coalesce(quote_ident(current_schema()), '')
