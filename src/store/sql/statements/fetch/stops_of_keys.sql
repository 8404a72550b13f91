-- Each of these records with the records that stop lanes of its key.
SELECT r.id, l.record_id FROM {outbox}record r {by:PRIMARY}
{lookup:{outbox}lane by l.partition_no = r.partition_no AND l.record_key = r.record_key}
WHERE r.id IN ({ids})
