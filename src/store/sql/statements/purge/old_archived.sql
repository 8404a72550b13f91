-- Archived records whose retention is over. Deleted by SqlStore::purge_round.
-- The column outside the index keeps MySQL from scanning the whole index when its statistics are stale.
SELECT id FROM {outbox}archive {by:{index}archive_completed} WHERE completed_at < {ago:{given}} /*!80000 AND attempts >= 0 */
ORDER BY completed_at LIMIT {limit}
