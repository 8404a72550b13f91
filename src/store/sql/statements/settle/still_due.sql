-- Due records that no transaction has cancelled or is about to cancel: a cancelling transaction locks them until its
-- commit. With stale statistics, a plain test of the status would make PostgreSQL read all delayed records.
SELECT id FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids}) AND status + 0 = 4 {unlocked}
