//! Builds the index of migration 8 on MySQL and MariaDB, ahead of that migration.
//!
//! An online build needs the table's lock at its start and again at its end. If the second request times out, the server
//! discards the finished index, so the brief requests of other statements would repeat the build without end.

use std::time::Duration;

use tokio::time::Instant;

use super::{
    driver::{Driver, Kind},
    statements::{Statements, here, safe, together},
};
use crate::store::ErrorClass;

/// The lock timeout of each build, in seconds. Producers queue behind a request for this long.
const LOCK_TIMEOUTS: [u64; 3] = [1, 10, 10];
/// A statement that fails within this of its lock timeout has not got its first lock, or has built next to nothing.
const NEGLIGIBLE: Duration = Duration::from_millis(250);

const GIVEN_UP: &str = "the index of pending records was built 3 times in vain, because a transaction kept the table in use for \
                        over 10 s or a build took over 5 minutes: find such transactions with `keylane doctor \
                        --max-transaction 10s`, end them and migrate again, or run the output of `keylane migrate --print`";

/// The names of the indexes of pending records that contain the key.
pub(super) async fn keyed_indexes<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
) -> Result<Vec<String>, sqlx::Error> {
    let rows = D::query_text(conn, safe(here(&sql.keyed_indexes)?), &[Kind::Text; 3]).await?;
    Ok(rows.iter().map(|row| row.text(2)).collect())
}

/// Builds the index of a large table, unless it exists. `builds` counts those of one migration, including any that is cut off.
pub(super) async fn build<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    builds: &mut usize,
) -> Result<(), sqlx::Error> {
    let is_small = D::query_text(conn, safe(here(&sql.many_records)?), &[]).await?.is_empty();
    if is_small || !keyed_indexes::<D>(conn, sql).await?.is_empty() {
        return Ok(());
    }
    let timeout = *LOCK_TIMEOUTS.get(*builds).ok_or_else(|| sqlx::Error::Configuration(GIVEN_UP.into()))?;
    let set = |seconds| format!("SET SESSION lock_wait_timeout = {seconds}");
    let (add, began) = (here(&sql.add_keyed_index)?.to_string(), Instant::now());
    *builds += 1;
    let built = D::script(conn, together([set(timeout), add, set(LOCK_TIMEOUTS[0])])).await;
    if matches!(&built, Err(sqlx::Error::Database(error)) if D::class_of(&**error) == ErrorClass::Retry) {
        match began.elapsed() < Duration::from_secs(LOCK_TIMEOUTS[0]) + NEGLIGIBLE {
            true => *builds -= 1,
            false => {
                tracing::warn!(target: "keylane", "an open transaction has blocked the index build of a migration")
            }
        }
    }
    built
}
