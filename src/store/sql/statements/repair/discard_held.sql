-- Deletes held records that this transaction has locked. Without the second condition MariaDB scans a small table.
{delete:record by PRIMARY} WHERE id IN ({ids}) AND {held}
