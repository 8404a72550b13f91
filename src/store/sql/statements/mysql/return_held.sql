-- The held records of the lanes that these records have stopped are pending again; their ids keep their order.
-- It reads the held records of the partition once per lane, so it is only for the few lanes of a handler's transaction.
-- The column outside the index keeps MySQL from scanning the whole index when its statistics are stale.
UPDATE {outbox}lane l FORCE INDEX ({index}lane_record) STRAIGHT_JOIN {outbox}record h FORCE INDEX ({index}record_pending)
  ON h.partition_no = l.partition_no AND h.status = 3 AND h.record_key = l.record_key AND h.handler = l.handler
SET h.status = 0 WHERE l.record_id IN ({ids}) AND l.held IS NOT NULL
