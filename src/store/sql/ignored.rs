//! Outcomes that the database accepts without changing their records.
//!
//! An outcome normally matches no row because its record has changed meanwhile. If the record is still as it was
//! fetched, a policy, trigger or rule has skipped it, and it would be delivered again without end. Such an outcome
//! counts as refused. These checks run only after a write has changed fewer rows than it named.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    decode::failures_of,
    driver::{Driver, Kind, Row},
    statements::{Statements, fill, list},
};
use crate::{
    model::{
        instance::InstanceId,
        record::{Change, Delay, Record, RecordId, Settlement, Status},
    },
    store::{ClaimOutcome, Ignored},
};

/// A record, the token of its claim, and its event.
type Claim = (RecordId, i64, Option<uuid::Uuid>);

/// The records that these settlements have left unchanged, although they match. `applied` rows were written.
pub(super) async fn settlements<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    settlements: &[Settlement],
    applied: usize,
) -> Result<Vec<RecordId>, sqlx::Error> {
    let is_outcome =
        |one: &&Settlement| !one.change.is_of_lane() && !matches!(one.change, Change::Hold { .. });
    if settlements.iter().filter(is_outcome).count() <= applied {
        return Ok(Vec::new());
    }
    // A record looks the same after an uncounted retry, so only the count can tell that it was not written.
    let is_visible = |one: &&Settlement| {
        applied == 0 || !matches!(one.change, Change::Delay { delay: Delay { counted: false, .. }, .. })
    };
    let outcomes = Vec::from_iter(settlements.iter().filter(is_outcome).filter(is_visible));
    let rows = reread::<D>(conn, sql, outcomes.iter().map(|one| one.id)).await?;
    let unchanged = outcomes.iter().filter(|one| rows.get(&one.id).is_some_and(|row| is_current(one, row)));
    Ok(unchanged.map(|one| one.id).collect())
}

/// Fails if a transactional handler's records are still open after their completion.
pub(super) async fn check_completed<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    records: &[&Record],
) -> Result<(), sqlx::Error> {
    let completions = Vec::from_iter(records.iter().map(|record| Settlement {
        id: record.delivery.id,
        event: Some(record.delivery.event_id),
        failures: record.failures(),
        change: Change::Complete,
    }));
    refuse_if(!settlements::<D>(conn, sql, &completions, 0).await?.is_empty())
}

/// Fails if one of these claims still exists after its outcome.
pub(super) async fn check_claims<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    owner: InstanceId,
    claims: Vec<Claim>,
) -> Result<(), sqlx::Error> {
    refuse_if(!current_claims::<D>(conn, sql, owner, claims).await?.is_empty())
}

/// Those of these claims that have neither ended nor been superseded.
pub(super) async fn current_claims<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    owner: InstanceId,
    claims: Vec<Claim>,
) -> Result<BTreeSet<Claim>, sqlx::Error> {
    let (rows, owner) = (reread::<D>(conn, sql, claims.iter().map(|(id, ..)| *id)).await?, owner.to_string());
    Ok(BTreeSet::from_iter(claims.into_iter().filter(|(id, token, event)| {
        let is_same = |row: &&Row| event.is_none() || row.uuid(3) == *event;
        rows.get(id).filter(is_same).is_some_and(|row| row.text(4) == owner && row.int(5) == *token)
    })))
}

pub(super) fn claims_of(outcomes: &[ClaimOutcome]) -> Vec<Claim> {
    outcomes.iter().map(|one| (one.id, one.token, one.event)).collect()
}

pub(super) fn refuse_if(is_ignored: bool) -> Result<(), sqlx::Error> {
    if is_ignored { Err(sqlx::Error::Configuration(Box::new(Ignored))) } else { Ok(()) }
}

/// Whether a row of `lock_records` is still the record that this outcome is about.
pub(super) fn is_current(settlement: &Settlement, row: &Row) -> bool {
    let is_untried = matches!(settlement.change, Change::Unroutable | Change::Hold { .. });
    (is_untried || failures_of(row.int(1)) == settlement.failures)
        && matches!(Status::from_code(row.int(2)), Some(Status::Pending | Status::Delayed))
        && settlement.event.is_none_or(|event| row.uuid(3) == Some(event))
}

async fn reread<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    ids: impl Iterator<Item = RecordId>,
) -> Result<BTreeMap<RecordId, Row>, sqlx::Error> {
    const KINDS: &[Kind] = &[Kind::Int, Kind::Int, Kind::Int, Kind::Uuid, Kind::Text, Kind::Int];
    let read = fill(&sql.reread_records, &[("{ids}", list(ids))]);
    Ok(D::query_text(conn, read, KINDS).await?.into_iter().map(|row| (row.int(0), row)).collect())
}
