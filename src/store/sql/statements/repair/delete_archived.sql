-- Deletes archived records.
{delete:archive by PRIMARY} WHERE id IN ({ids})
