-- The routes that the new id of a renamed handler inherits. Only with those does retiring it need the privilege to insert routes.
SELECT record_type, successor FROM {outbox}handler WHERE handler = {exact:$1} AND successor IS NOT NULL
