//! Builds the indexes of large tables on MySQL and MariaDB, ahead of their migrations.
//!
//! An online build needs the table's lock at its start and again at its end. If the second request times out, the server
//! discards the finished index, so the brief requests of other statements would repeat the build without end. A build therefore
//! waits longer, and begins only once a brief request has shown that no long transaction is using the table.

use std::ops::Range;

use sqlx::migrate::Migrator;

use super::{
    dialect::Family,
    driver::{Driver, Kind},
    lock_order::lock_timeout,
    statements::{Statements, fill, here, together},
};
use crate::store::ErrorClass;

/// Each table, its index, and the versions that have the one and lack the other.
const INDEXES: [(&str, &str, Range<i64>); 3] = [
    ("record", "record_keyed", 1..8),
    ("archive", "archive_key", 1..12),
    ("dead_letter", "dead_letter_key", 4..12),
];
/// The users of the table queue behind a request for this long.
const PATIENT: &str = "SET SESSION lock_wait_timeout = 10";
const MOST_FAILURES: usize = 3;

const GIVEN_UP: &str = "an index was built 3 times in vain, because a transaction kept its table in use for over 10 s or a build \
                        took over 5 minutes: find such transactions with `keylane doctor --max-transaction 10s`, end them and \
                        migrate again, or run the output of `keylane migrate --print`";

/// The names of this table's indexes that contain the key.
pub(super) async fn keyed_indexes<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    table: &str,
) -> Result<Vec<String>, sqlx::Error> {
    let find = fill(here(&sql.keyed_indexes)?, &[("{table}", table.to_owned())]);
    Ok(D::query_text(conn, find, &[Kind::Text; 3]).await?.iter().map(|row| row.text(2)).collect())
}

/// Builds the missing indexes of the migrations after version `from`. `failures` counts the builds of one `migrate` that have
/// failed or were cut off.
pub(super) async fn build<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    (from, pending): (i64, &Migrator),
    failures: &mut usize,
) -> Result<(), sqlx::Error> {
    for (table, index, _) in INDEXES.iter().filter(|(.., versions)| versions.contains(&from)) {
        let (of_table, name) = ([("{table}", (*table).to_owned())], format!("{index} ("));
        let mut lines = pending.iter().flat_map(|migration| migration.sql.as_str().lines());
        let Some(add) = lines.find(|line| line.contains("ADD KEY") && line.contains(&name)) else { continue };
        let is_small = D::query_text(conn, fill(here(&sql.many_records)?, &of_table), &[]).await?.is_empty();
        if is_small || !keyed_indexes::<D>(conn, sql, table).await?.is_empty() {
            continue;
        }
        if *failures >= MOST_FAILURES {
            return Err(sqlx::Error::Configuration(GIVEN_UP.into()));
        }
        D::script(conn, fill(here(&sql.await_table)?, &of_table)).await?;
        *failures += 1;
        let steps = [PATIENT, add.trim_end_matches(';')].into_iter().chain(lock_timeout(Family::MySql));
        let built = D::script(conn, together(Vec::from_iter(steps.map(str::to_owned)))).await;
        if matches!(&built, Err(sqlx::Error::Database(error)) if D::class_of(&**error) == ErrorClass::Retry) {
            tracing::warn!(target: "keylane", "an open transaction has blocked the index build of a migration");
        }
        built?;
        *failures -= 1;
    }
    Ok(())
}
