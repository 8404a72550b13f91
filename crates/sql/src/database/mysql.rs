//! MySQL 8 and later, MariaDB 10.6 and later.

use sqlx::{MySql, mysql::MySqlDatabaseError};

use super::*;

impl SqlDatabase for MySql {
    const DIALECT: &'static Dialect = &Dialect {
        family: Family::MySql,
        begin: "START TRANSACTION",
        now: "UTC_TIMESTAMP(6)",
        micros: "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))",
        later: "TIMESTAMPADD(MICROSECOND, @ * 1000, UTC_TIMESTAMP(6))",
        ago: "TIMESTAMPADD(MICROSECOND, @ * -1000, UTC_TIMESTAMP(6))",
        left: "TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), @) / 1000",
        int: "CAST(@ AS SIGNED)",
        is_in: "IN ({list})",
        alone: ("SET autocommit = 1;", ""),
    };

    fn is_passing(error: &dyn sqlx::error::DatabaseError) -> bool {
        matches!(number_of(error), 1020 | 1205 | 1213 | 1467 | 1969 | 3024 | 3101 | 3572 | 6235 | 9007)
    }

    fn is_failover(error: &dyn sqlx::error::DatabaseError) -> bool {
        match number_of(error) {
            // The node is read-only, or is leaving its group.
            1047 | 1290 | 1792 | 1836 | 3032 | 3100 | 3781..=3783 | 3796..=3799 | 4094 => true,
            // Shutdowns, kills and expired sessions.
            1053 | 1077..=1081 | 1152 | 1184 | 1317 | 1927 | 3169 | 4012 | 4031 => true,
            // Errors of the operating system, the storage engine, the network or a proxy.
            1..=999 | 1042 | 1043 | 1154..=1161 | 1180 | 1189 | 1190 | 2000..=2999 | 9001 => true,
            _ => false,
        }
    }

    fn is_unavailable(error: &dyn sqlx::error::DatabaseError) -> bool {
        matches!(number_of(error), 1021 | 1040 | 1041 | 1114 | 1203 | 1226)
    }

    fn code_of(error: &dyn sqlx::error::DatabaseError) -> String {
        number_of(error).to_string()
    }

    /// The text has the name at its end, after the value.
    fn constraint_of(error: &dyn sqlx::error::DatabaseError) -> Option<String> {
        let (_, name) = error.message().rsplit_once("for key '")?;
        Some(name.trim_end_matches('\'').to_owned())
    }

    statements_of!(
        |done| Executed { rows: done.rows_affected(), last_insert_id: done.last_insert_id() },
        |query, value| match value {
            Value::Int(number) => query.bind(number),
            Value::Text(text) => query.bind(text),
            Value::Exact(text) => query.bind(text.into_bytes()),
            Value::Bytes(bytes) => query.bind(bytes),
            Value::Texts(list) => list.into_iter().fold(query, sqlx::query::Query::bind),
            Value::Exacts(list) => list.into_iter().fold(query, |query, text| query.bind(text.into_bytes())),
        }
    );
}

fn number_of(error: &dyn sqlx::error::DatabaseError) -> u16 {
    // The error of another client has its number as its code.
    let of_client = || error.code()?.parse().ok();
    error.try_downcast_ref().map(MySqlDatabaseError::number).or_else(of_client).unwrap_or(0)
}
