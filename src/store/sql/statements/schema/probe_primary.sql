-- Fails on a read-only server. It locks no row, and needs only a privilege that a completion needs.
UPDATE {outbox}fence SET counter = 0 WHERE 1 = 0
