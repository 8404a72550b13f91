-- The handlers with unroutable lanes, and the longest wait of each.
SELECT handler, {age:min(since)} FROM {outbox}lane WHERE reason = 'unroutable' GROUP BY handler ORDER BY handler LIMIT 100
