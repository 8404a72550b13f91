-- Locks the records of the list that are not completed.
SELECT id, {int:status} FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids}) AND status + 0 <> 1 {lock}
