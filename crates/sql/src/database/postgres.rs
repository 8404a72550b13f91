//! PostgreSQL 15 and later.

use sqlx::Postgres;

use super::*;

/// The starts of PgBouncer's texts that waiting does not fix. It has one SQLSTATE for all its errors.
const REFUSED_BY_POOLERS: [&str; 4] =
    ["unsupported startup parameter", "no such database", "no such user", "transaction blocks not allowed"];

impl SqlDatabase for Postgres {
    const DIALECT: &'static Dialect = &Dialect {
        family: Family::Postgres,
        begin: "BEGIN",
        now: "clock_timestamp()",
        micros: "(extract(epoch FROM clock_timestamp()) * 1000000)::int8",
        later: "clock_timestamp() + @::int8 * interval '1 millisecond'",
        ago: "clock_timestamp() - @::int8 * interval '1 millisecond'",
        left: "extract(epoch FROM @ - clock_timestamp()) * 1000",
        int: "(@)::int8",
        is_in: "= ANY(@::text[])",
        // Two at a time would conflict in the catalogue.
        alone: ("BEGIN; SELECT pg_advisory_xact_lock(@);", "COMMIT"),
    };

    fn may_name(pool: &sqlx::PgPool) -> bool {
        // sqlx panics on a host that no URL can have, such as a socket directory or an IPv6 address.
        let options = (*pool.connect_options()).clone().host("host").username("user");
        let address = sqlx::ConnectOptions::to_url_lossy(&options);
        address.query_pairs().all(|(name, value)| name != "statement-cache-capacity" || value != "0")
    }

    fn is_passing(error: &dyn sqlx::error::DatabaseError) -> bool {
        matches!(&*error.code().unwrap_or_default(), "40001" | "40P01" | "55P03" | "57014")
    }

    fn is_failover(error: &dyn sqlx::error::DatabaseError) -> bool {
        match &*error.code().unwrap_or_default() {
            // An aborted transaction and a cancelled statement leave the session intact.
            "25P02" | "57014" => false,
            "08P01" => !REFUSED_BY_POOLERS.iter().any(|text| error.message().starts_with(text)),
            state => {
                matches!(state.get(..2), Some("08" | "0A" | "0B" | "25" | "26" | "57" | "58" | "F0" | "XX"))
            }
        }
    }

    fn is_unavailable(error: &dyn sqlx::error::DatabaseError) -> bool {
        error.code().is_some_and(|state| state.starts_with("53"))
    }

    statements_of!(|done| Executed { rows: done.rows_affected(), last_insert_id: 0 }, |query, value| {
        match value {
            Value::Int(number) => query.bind(number),
            Value::Text(text) | Value::Exact(text) => query.bind(text),
            Value::Bytes(bytes) => query.bind(bytes),
            Value::Texts(list) | Value::Exacts(list) => query.bind(list),
        }
    });
}
