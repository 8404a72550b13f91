-- Some steps are in comments that only MariaDB executes. The client of MySQL 8.0 strips them by default.
SET sql_mode = IF(version() LIKE '%MariaDB%' /*M! AND FALSE */, 'on MariaDB this script needs the client option --comments', @@sql_mode);
