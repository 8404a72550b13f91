-- Held records. {matching} are conditions, the order and the limit.
SELECT id FROM {outbox}record {by:{index}record_pending} WHERE {held} AND id > $1 AND {matching}
