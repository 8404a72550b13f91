-- A concurrent build waits for all older snapshots, so a process that waited for this lock would deadlock with it. The rebuild of the
-- index of pending records takes the same one.
SELECT pg_try_advisory_lock(8, '{outbox}record'::regclass::oid::int4)::int4::int8
