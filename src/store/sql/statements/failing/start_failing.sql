-- Notes the first failure of records. In claimed mode, {matching} compares their owner.
UPDATE {outbox}record {by:PRIMARY} SET failing_since = {now} WHERE id IN ({ids}) AND failing_since IS NULL{matching}
