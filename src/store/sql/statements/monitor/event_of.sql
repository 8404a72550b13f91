-- The event that has this record id now.
SELECT event_id FROM {outbox}record {by:PRIMARY} WHERE id IN ({ids})
