-- Deletes archived records. Without the second condition MariaDB scans a small table.
{delete:archive by PRIMARY} WHERE id IN ({ids}) AND attempts + 0 = attempts
