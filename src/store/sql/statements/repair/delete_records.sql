-- Deletes records of any status. Without the second condition MariaDB scans a small table.
{delete:record by PRIMARY} WHERE id IN ({ids}) AND status + 0 >= 0
