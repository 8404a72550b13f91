-- What operators have asked of the workers.
SELECT requests FROM {outbox}meta WHERE id = 1
