-- These held records are pending again; their ids keep their order. The addition keeps PostgreSQL off the index of all
-- held records.
UPDATE {outbox}record {by:PRIMARY} SET status = 0 WHERE id IN ({ids}) AND status + 0 = 3
