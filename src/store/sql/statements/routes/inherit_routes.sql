-- Completes a rename, in the transaction that retires the former id: each event is routed to exactly one of the two.
{insert_new} {outbox}handler (record_type, handler)
SELECT h.record_type, h.successor FROM {outbox}handler h WHERE h.handler = {exact:$1} AND h.successor IS NOT NULL {or_nothing}
