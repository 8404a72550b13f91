-- The records with the status {given} in the stage {reason}; unless {any} holds, only those in slow retries and the deferred ones.
-- {matching} are conditions, the order and the limit.
-- The inner limit is never reached; it keeps the planner from walking the primary key for that order.
SELECT id FROM (
    SELECT id, partition_no, record_key, handler FROM {outbox}record {by:{index}record_pending}
    WHERE status = {given} AND partition_no IN ({partitions}) AND {stage:next_attempt_at <= {now}} = {reason}
      AND ({any} OR {exhausted} OR last_error IN ({deferred})) LIMIT 9223372036854775807
) r WHERE id > $1 AND {matching}
