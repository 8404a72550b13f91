-- The records that have been failing longest, of those that are due soon. The subquery makes the time a bound of the index.
SELECT {age:failing_since} FROM {outbox}record {by:{index}record_pending}
WHERE partition_no IN ({partitions}) AND status = 4 AND next_attempt_at <= (SELECT {later:{given}})
  AND failing_since IS NOT NULL{handlers}
ORDER BY failing_since LIMIT {limit}
