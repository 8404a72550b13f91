-- The number of the next stops in the order of their records, and the last of those records.
SELECT count(*), max(record_id) FROM (
    SELECT record_id FROM {outbox}lane {by:{index}lane_record} WHERE record_id > {from} ORDER BY record_id LIMIT {limit}) w
