-- The partition, if a range of its held records has more than {limit}. It reads the index alone.
(SELECT {int:h.partition_no} FROM {outbox}record h FORCE INDEX ({index}record_pending) WHERE {matching} LIMIT 1 OFFSET {limit})
