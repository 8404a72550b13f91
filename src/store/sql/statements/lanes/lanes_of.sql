-- The lanes that these records have stopped, and how many records are held behind each.
SELECT {int:partition_no}, record_id, held, reason, released_to
FROM {outbox}lane {by:{index}lane_record} WHERE record_id IN ({ids})
