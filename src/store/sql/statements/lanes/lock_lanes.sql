-- Waits for a settle that holds records behind these, so that the next statement sees the lanes it has added.
UPDATE {outbox}lane {by:{index}lane_record} SET held = held WHERE record_id IN ({ids})
