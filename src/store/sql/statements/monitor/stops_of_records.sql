-- How many records each of these holds up, and for how long. One row of a group's stop counts all of its records.
SELECT record_id, max(held), {age:min(since)} FROM {outbox}lane {by:{index}lane_record}
WHERE record_id IN ({ids}) AND reason <> 'releasing' GROUP BY record_id
