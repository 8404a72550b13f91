-- An operator has retried these records. The new waiting_since keeps an open circuit from backdating them again.
UPDATE {outbox}record {by:PRIMARY} SET failing_since = NULL, waiting_since = {now} WHERE id IN ({ids}) AND failing_since IS NOT NULL
