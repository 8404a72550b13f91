-- The records of a slice that were delayed for lack of their handler or type.
SELECT id, {int:partition_no}, record_key, handler, record_type FROM {outbox}record {by:{index}record_pending}
WHERE partition_no IN ({partitions}) AND status = 4 AND next_attempt_at <= {ago:({given})} AND {no_handler}
