-- The present state of records, locked until the end of the transaction.
SELECT id, {int:attempts}, {int:status}, event_id FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids}) {lock}
