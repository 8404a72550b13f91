-- Those of the records that no other transaction has locked. A weaker lock would miss an UPDATE on PostgreSQL.
SELECT id, attempts FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids}) {lock} {skip_locked}
