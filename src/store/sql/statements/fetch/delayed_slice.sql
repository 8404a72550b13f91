-- Counts the first delayed records that are due within -{given} microseconds, and names the last partition that it has reached.
SELECT count(*), {int:max(partition_no)} FROM (
    SELECT partition_no FROM {outbox}record {by:{index}record_pending}
    WHERE partition_no IN ({partitions}) AND status = 4 AND next_attempt_at <= {ago:({given})}
    ORDER BY partition_no, next_attempt_at LIMIT {limit}
) r
