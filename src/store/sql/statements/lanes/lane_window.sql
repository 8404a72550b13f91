-- The number of the next stops in the order of their records, and the last of those records.
-- The column outside the index keeps MySQL from scanning the whole index when its statistics are stale.
SELECT count(*), max(record_id) FROM (
    SELECT record_id FROM {outbox}lane {by:{index}lane_record} WHERE record_id > {from} /*!80000 AND held IS NOT NULL */
    ORDER BY record_id LIMIT {limit}) w
