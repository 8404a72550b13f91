-- Schedules delivered records again, in the order of their positions, as new records of the same events. A header
-- tells them from repeats. It is added as text, after the brace at {from}, because jsonb cannot hold every value.
INSERT INTO {outbox}record (event_id, partition_no, record_key, handler, record_type, content_type, payload, headers)
SELECT event_id, partition_no, record_key, handler, record_type, content_type, payload,
       CASE WHEN headers LIKE '%"keylane-replay"%' THEN headers
            WHEN headers LIKE '%:%' THEN concat('{open}"keylane-replay":"true",', substr(headers, {from} + 1))
            ELSE '{open}"keylane-replay":"true"}' END
FROM {outbox}{table} {by:PRIMARY} WHERE id IN ({ids}) AND completed_at IS NOT NULL ORDER BY CASE id {positions} END
