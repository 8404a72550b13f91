-- The routes that were published within $1 microseconds, and how long ago.
SELECT record_type, handler, {age:seen_at} FROM {outbox}handler WHERE seen_at > {ago:$1}
