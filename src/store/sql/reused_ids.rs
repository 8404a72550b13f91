//! Record ids that are given out again, after a `TRUNCATE` or a reset of the sequence. An id alone does not
//! identify an event.

use std::{
    collections::BTreeSet,
    fmt::Write,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;
use uuid::Uuid;

use super::{
    connection::call::within,
    dialect::Family,
    driver::{Driver, Kind},
    release::resume_lanes,
    statements::{Statements, fill, list, safe},
};
use crate::{
    model::record::{Record, RecordId},
    store::{Completed, ErrorClass, HomeServer, StoreError, StoreSettings},
};

/// The shortest time between two reads of the sentinel, each of which costs a fetch one round trip.
const SENTINEL_INTERVAL: Duration = Duration::from_secs(1);

/// The condition that a row belongs to one of these events.
pub(super) fn of_events<D: Driver>(events: Option<&[Uuid]>) -> (&'static str, String) {
    let Some(events) = events.filter(|events| !events.is_empty()) else { return ("{events}", String::new()) };
    let ([mut text, end], [before, after]) = match D::FAMILY {
        Family::Postgres => ([" AND event_id = ANY ('{", "}'::uuid[])"].map(String::from), ["", ""]),
        _ => ([" AND event_id IN (", ")"].map(String::from), ["x'", "'"]),
    };
    for event in events {
        let _ = write!(text, "{before}{}{after},", event.simple());
    }
    text.pop();
    ("{events}", text + &end)
}

/// One record that has been in flight for long. Fetches skip the ids in flight, so a new event under such an id
/// would be overtaken by later events of its key.
#[derive(Default)]
pub(super) struct Sentinel(Mutex<Watched>);

#[derive(Default)]
struct Watched {
    record: Option<(RecordId, Uuid)>,
    read_at: Option<Instant>,
}

impl Sentinel {
    /// Fails a fetch, and makes the instance rejoin, if the id of the sentinel belongs to another event now.
    pub(super) async fn verify<D: Driver>(
        &self,
        conn: &mut D::Connection,
        (sql, home): (&Statements, Option<&HomeServer>),
        skipped: &[RecordId],
        fetched: &[Arc<Record>],
    ) -> Result<(), sqlx::Error> {
        let Some((home, (id, event))) = home.zip(self.due(skipped, fetched)) else { return Ok(()) };
        let rows =
            D::query_text(conn, fill(&sql.event_of, &[("{ids}", id.to_string())]), &[Kind::Uuid]).await?;
        if rows.iter().all(|row| row.uuid(0) == Some(event)) {
            return Ok(());
        }
        home.invalidate();
        let problem =
            format!("record id {id} was given to another event: the table or its sequence was reset");
        Err(sqlx::Error::Io(std::io::Error::other(problem)))
    }

    fn due(&self, skipped: &[RecordId], fetched: &[Arc<Record>]) -> Option<(RecordId, Uuid)> {
        let first = &fetched.first()?.delivery;
        let mut watched = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if watched.record.is_none_or(|(id, _)| !skipped.contains(&id)) {
            watched.record = Some((first.id, first.event_id));
            return None;
        }
        if watched.read_at.is_some_and(|at| at.elapsed() < SENTINEL_INTERVAL) {
            return None;
        }
        watched.read_at = Some(Instant::now());
        watched.record
    }
}

/// The ids that stop lanes although their records are gone, among the lanes that match.
pub(super) async fn orphans<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    matching: String,
) -> Result<BTreeSet<RecordId>, sqlx::Error> {
    let rows =
        D::query_text(conn, fill(&sql.orphaned_lanes, &[("{matching}", matching)]), &[Kind::Int]).await?;
    Ok(rows.iter().map(|row| row.int(0)).collect())
}

/// Releases the lanes that former records with these ids have stopped.
pub(super) async fn release_orphans<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    ids: &[RecordId],
) -> Result<(), sqlx::Error> {
    if ids.is_empty() {
        return Ok(());
    }
    let ids = D::DIALECT.in_ids.replace("{ids}", &list(ids.iter().copied()));
    let found = orphans::<D>(conn, sql, format!("l.record_id {ids}")).await?;
    resume_lanes::<D>(conn, sql, &found, &BTreeSet::new()).await.map(drop)
}

/// Whether a completion may have failed because the archive has older events under the same ids.
fn collides(settings: &StoreSettings, error: &StoreError) -> bool {
    settings.completed == Completed::Archive && error.class == ErrorClass::Duplicate
}

/// Moves archived events with these ids to unused negative ids. Returns whether there were any.
pub(super) async fn renumber_archived<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    ids: String,
) -> Result<bool, sqlx::Error> {
    let lowest = D::query_text(conn, safe(&sql.lowest_archived), &[Kind::Int]).await?;
    let lowest = lowest.first().map_or(0, |row| row.int(0).min(0));
    let renumber = fill(&sql.renumber_archived, &[("{from}", lowest.to_string()), ("{ids}", ids)]);
    Ok(D::execute(conn, renumber, Vec::new()).await? > 0)
}

/// Runs `renumber` after a collision in the archive. Returns the error, as one to retry if its cause is gone.
pub(super) async fn after_collision<D: Driver>(
    settings: &StoreSettings,
    mut error: StoreError,
    renumber: impl Future<Output = Result<bool, sqlx::Error>> + Send,
) -> StoreError {
    if collides(settings, &error)
        && within::<D, _>("renumber archive", settings.call_timeout, renumber).await.unwrap_or(false)
    {
        error.class = ErrorClass::Retry;
    }
    error
}
