-- The settings that decide how ids are allocated. Each engine has only some. They are the global ones, because a
-- session keeps the values that it started with.
SHOW GLOBAL VARIABLES WHERE variable_name IN (
    'version', 'auto_increment_increment', 'wsrep_on', 'wsrep_auto_increment_control',
    'group_replication_group_name', 'group_replication_single_primary_mode')
