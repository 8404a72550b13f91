-- Notes the first failure of records.
UPDATE {outbox}record {by:PRIMARY} SET failing_since = {now} WHERE id IN ({ids}) AND failing_since IS NULL
