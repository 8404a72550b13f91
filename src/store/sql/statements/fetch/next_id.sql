-- The first record of any status after an id.
SELECT {min_id:{outbox}record WHERE id > {from}}
