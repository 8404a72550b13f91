-- The subquery gives all the same time, so that their ids decide their order.
UPDATE {outbox}record {by:PRIMARY} SET next_attempt_at = (SELECT {now}) WHERE id IN ({ids}) AND next_attempt_at > {now}
