-- Deletes held records that this transaction has locked.
{delete:record by PRIMARY} WHERE id IN ({ids})
