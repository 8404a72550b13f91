-- Locks the handlers before they are changed. A producer in SQL holds shared locks on them until it commits, and
-- later producers queue behind this statement, so it gives up early.
/*M! SET STATEMENT max_statement_time = 0.25 FOR */
SELECT /*+ MAX_EXECUTION_TIME(250) */ count(*) FROM {outbox}handler FOR UPDATE
