-- Inserts the partitions that are missing, as after loading a dump of the schema without its data.
{insert_new} {outbox}partition (partition_no) VALUES {rows} {or_nothing}
