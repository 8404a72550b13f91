-- Whether a handler was renamed. Only then does retiring it need the privilege to insert routes.
SELECT successor FROM {outbox}handler WHERE handler = {exact:$1} AND successor IS NOT NULL
