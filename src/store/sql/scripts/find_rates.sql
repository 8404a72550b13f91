-- Those of these rates that exist, each with 1, and those that no transaction has locked, each with -1.
SELECT name, {int:1} FROM {outbox}rate WHERE name IN ({keys});
SELECT name, {int:-1} FROM {outbox}rate WHERE name IN ({keys}) {lock} {skip_locked}
