SET lock_timeout = '20s'

-- An interrupted build leaves an invalid index behind.
DROP INDEX CONCURRENTLY IF EXISTS {outbox}{named}
