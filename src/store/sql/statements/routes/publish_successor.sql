-- A handler was renamed: its routes pass to the new id when the former one is retired.
UPDATE {outbox}handler SET successor = $1 WHERE handler = $2
