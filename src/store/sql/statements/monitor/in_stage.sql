-- The records of a stage, among a bounded number with the status {given}. {matching} are conditions, the order and the limit.
SELECT id FROM (
    SELECT id, partition_no, record_key, handler, {stage:next_attempt_at <= {now}} AS stage
    FROM {outbox}record {by:{index}record_pending} WHERE status = {given} AND partition_no IN ({partitions}) LIMIT {candidates}
) r WHERE stage = {reason} AND id > $1 AND {matching}
