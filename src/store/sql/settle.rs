//! Writing outcomes: the fence row first, then the whole batch, in one transaction.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::Serialize;
use uuid::Uuid;

use super::{
    SqlStore,
    connection::call::{begin, commit, execute_each, rollback},
    driver::{Driver, Kind, Row, Value},
    failing::{Failure, HeldBack},
    ignored::{self, is_current},
    marks::Mark,
    ranges::{among, ranges},
    release::{lanes_of, release_steps, resume_lanes, share_stops, takes_holds_of},
    reused_ids::{after_collision, of_events, release_orphans, renumber_archived},
    split::split_stops,
    statements::{Statements, archiving, fill, filled, list, safe, together},
};
use crate::{
    model::{
        name::Name,
        record::{Change, OnFailure, RecordId, Settlement, StopReason},
    },
    store::{Completed, FenceRow, RETURNED_FIRST, SettleError, Settled, StoreError, StoreSettings},
};

/// The changes of a batch, sorted by the statement that writes them.
#[derive(Default)]
pub(super) struct Batch {
    /// Completed ids per count of failures.
    completed: BTreeMap<u32, Vec<RecordId>>,
    /// Those of them that a fallback has completed.
    undelivered: Vec<Mark>,
    failures: Vec<FailureRow>,
    held_back: HeldBack,
    retrying: Vec<RecordId>,
    /// The accounts of those of them that are throttled, as branches of a `CASE`.
    accounts: String,
    blocked: Vec<RecordId>,
    unroutable: Vec<RecordId>,
    recalled: Vec<RecordId>,
    /// Held ids per record that has stopped their lane.
    held: BTreeMap<RecordId, Vec<RecordId>>,
    resumed: BTreeSet<RecordId>,
    /// Those of them whose release begins small.
    small: BTreeSet<RecordId>,
    /// The size of the step that each releasing lane takes, by the record that stopped it.
    released: BTreeMap<RecordId, usize>,
    /// Releasing lanes that are stopped again: the record that stopped each lane, and the record that stops
    /// it now.
    stopped_again: Vec<(RecordId, RecordId)>,
    /// The handlers whose lanes leave the stop of each record.
    splits: BTreeMap<RecordId, Vec<Name>>,
}

/// One element of the JSON that `write_failures` reads.
#[derive(Serialize)]
struct FailureRow {
    id: RecordId,
    attempts: i64,
    #[serde(flatten)]
    failure: Failure,
}

impl Batch {
    fn sort<'a>(settlements: impl Iterator<Item = &'a Settlement>) -> Self {
        let mut batch = Self::default();
        for settlement in settlements {
            batch.add(settlement);
        }
        // A resume that is written with a stop of the same id was meant for an earlier stop, as after a `TRUNCATE`.
        for id in batch.stopping() {
            batch.resumed.remove(&id);
        }
        batch
    }

    /// The records that stop their lanes.
    fn stopping(&self) -> Vec<RecordId> {
        [&self.retrying[..], &self.blocked, &self.unroutable].concat()
    }

    fn add(&mut self, Settlement { id, failures, change, .. }: &Settlement) {
        let attempts = i64::from(*failures);
        match change {
            Change::Complete => self.completed.entry(*failures).or_default().push(*id),
            Change::CompleteAndResume => {
                self.completed.entry(*failures).or_default().push(*id);
                self.resumed.insert(*id);
            }
            Change::CompleteAndRelease => {
                self.completed.entry(*failures).or_default().push(*id);
                self.resumed.insert(*id);
                self.small.insert(*id);
                self.released.insert(*id, RETURNED_FIRST);
            }
            Change::CompleteUndelivered { how, error, resume } => {
                self.completed.entry(*failures).or_default().push(*id);
                self.undelivered.push(Mark { id: *id, how: *how, error: error.clone() });
                self.resumed.extend(resume.then_some(*id));
            }
            Change::Resume => drop(self.resumed.insert(*id)),
            Change::Split { handlers } => self.splits.entry(*id).or_default().extend_from_slice(handlers),
            Change::Release { records } => drop(self.released.insert(*id, *records)),
            Change::StopRelease { by } => self.stopped_again.push((*id, *by)),
            Change::Recall => self.recalled.push(*id),
            Change::Delay { delay, stop } => {
                self.failures.push(FailureRow { id: *id, attempts, failure: Failure::delayed(delay) });
                self.held_back.add(*id, delay);
                self.retrying.extend(stop.then_some(*id));
                self.accounts.extend(
                    delay.place.as_ref().map(|_| format!(" WHEN {id} THEN {}", delay.stored_account())),
                );
            }
            Change::Fail { error, lane, counted } => {
                self.failures.push(FailureRow {
                    id: *id,
                    attempts,
                    failure: Failure::failed(error, *counted),
                });
                match lane {
                    OnFailure::Block => self.blocked.push(*id),
                    OnFailure::Continue => drop(self.resumed.insert(*id)),
                }
            }
            Change::Unroutable => self.unroutable.push(*id),
            Change::Hold { behind } => self.held.entry(*behind).or_default().push(*id),
        }
    }
}

/// Completions that change no lane and share their count of failures. Their own statement compares each row, so they are
/// neither locked nor read first.
struct Plain {
    failures: u32,
    ids: Vec<RecordId>,
    events: Option<Vec<Uuid>>,
}

impl Plain {
    /// Returns the other settlements too.
    fn among(settlements: &[Settlement]) -> (Self, Vec<&Settlement>) {
        let completions = settlements.iter().filter(|one| one.change == Change::Complete);
        let failures = completions.map(|one| one.failures).min().unwrap_or(0);
        let (plain, others): (Vec<_>, _) =
            settlements.iter().partition(|one| one.change == Change::Complete && one.failures == failures);
        let (ids, events) = (plain.iter().map(|one| one.id), plain.iter().map(|one| one.event));
        (Self { failures, ids: ids.collect(), events: events.collect() }, others)
    }
}

impl<D: Driver> SqlStore<D> {
    pub(super) async fn settle_batch(
        &self,
        fence: FenceRow,
        settlements: &[Settlement],
    ) -> Result<Settled, SettleError> {
        let (plain, others) = Plain::among(settlements);
        let done = if self.at_once.is_some() && others.is_empty() {
            match self.settle_at_once(fence, &plain).await {
                Ok(Some(settled)) if settled.applied < plain.ids.len() => {
                    return self.unless_ignored(settled, settlements).await;
                }
                done => done,
            }
        } else {
            self.settle_in_steps(fence, (&plain, &others), settlements).await
        };
        match done {
            Ok(done) => done.ok_or(SettleError::Fenced),
            Err(error) => {
                Err(self.free_archive(error, list(settlements.iter().map(|one| one.id))).await.into())
            }
        }
    }

    /// Looks for ignored outcomes in a settle that has committed already. If the read fails, they are found when their
    /// records come again.
    async fn unless_ignored(
        &self,
        settled: Settled,
        settlements: &[Settlement],
    ) -> Result<Settled, SettleError> {
        let read = self.call("settle", async {
            let mut conn = self.settle.borrow().await?;
            let records =
                ignored::settlements::<D>(&mut conn, &self.sql, settlements, settled.applied).await?;
            conn.keep();
            Ok(records)
        });
        let records = read.await?;
        if records.is_empty() { Ok(settled) } else { Err(SettleError::Ignored { settled, records }) }
    }

    /// Frees these ids in the archive, if they are the cause of the error.
    pub(super) async fn free_archive(&self, error: StoreError, ids: String) -> StoreError {
        after_collision::<D>(&self.settings, error, async {
            let mut conn = self.settle.borrow().await?;
            let moved = renumber_archived::<D>(&mut conn, &self.sql, ids).await?;
            conn.keep();
            Ok(moved)
        })
        .await
    }

    /// Writes the fence row and the completions in one statement, which needs no transaction.
    async fn settle_at_once(&self, fence: FenceRow, plain: &Plain) -> Result<Option<Settled>, StoreError> {
        self.call("settle", async {
            let mut conn = self.settle.borrow().await?;
            let settled = self.write_plain(&mut conn, fence, plain).await?;
            conn.keep();
            Ok(settled)
        })
        .await
    }

    /// Writes the fence row first, then runs one statement per kind of outcome, then commits.
    async fn settle_in_steps(
        &self,
        fence: FenceRow,
        (plain, others): (&Plain, &[&Settlement]),
        settlements: &[Settlement],
    ) -> Result<Option<Settled>, StoreError> {
        self.call("settle", async {
            let mut conn = self.settle.borrow().await?;
            begin::<D>(&mut conn).await?;
            let Some(completed) = self.write_plain(&mut conn, fence, plain).await? else {
                rollback::<D>(&mut conn).await?;
                conn.keep();
                return Ok(None);
            };
            let mut batch = self.without_stale(&mut conn, others).await?;
            let mut settled = self.write_batch(&mut conn, &batch).await?;
            settled.applied += completed.applied;
            let unchanged =
                ignored::settlements::<D>(&mut conn, &self.sql, settlements, settled.applied).await?;
            ignored::refuse_if(!unchanged.is_empty())?;
            settled.releasing = resume_lanes::<D>(&mut conn, &self.sql, &batch.resumed, &batch.small).await?;
            settled.releasing += split_stops::<D>(&mut conn, &self.sql, &batch.splits).await?;
            if settled.releasing == 0 {
                batch.released.retain(|record, _| !batch.small.contains(record));
            }
            release_steps::<D>(&mut conn, &self.sql, &batch.released).await?;
            commit::<D>(&mut conn).await?;
            conn.keep();
            Ok(Some(settled))
        })
        .await
    }

    /// Moves the fence row on, and writes the completions. `None` if the row does not have the expected counter.
    async fn write_plain(
        &self,
        conn: &mut D::Connection,
        fence: FenceRow,
        Plain { failures, ids, events }: &Plain,
    ) -> Result<Option<Settled>, sqlx::Error> {
        let Some(sql) = &self.at_once else {
            if !move_fence::<D>(conn, &self.sql.move_fence, fence).await? {
                return Ok(None);
            }
            let records = BTreeMap::from_iter((!ids.is_empty()).then(|| (*failures, ids.clone())));
            let applied = complete::<D>(conn, &self.sql, &self.settings, &records, events.as_deref()).await?;
            return Ok(Some(Settled { applied, ..Settled::default() }));
        };
        let ranges: Option<(Vec<_>, Vec<_>)> = ranges(ids).map(|ranges| ranges.into_iter().unzip());
        let (first, last) = ranges.as_ref().map_or((ids, None), |(first, last)| (first, Some(&last[..])));
        let (sql, expected) =
            (&archiving(&self.settings.archive, sql.of(last.is_some())), (*failures, events.as_deref()));
        let (moved, applied, number) = D::complete_at_once(conn, sql, fence, first, last, expected).await?;
        Ok((moved == 1).then_some(Settled { applied, xid: Some(number), ..Settled::default() }))
    }

    /// Writes outcomes, stops and holds.
    async fn write_batch(&self, conn: &mut D::Connection, batch: &Batch) -> Result<Settled, sqlx::Error> {
        release_orphans::<D>(conn, &self.sql, &batch.stopping()).await?;
        self.backdate(conn, &batch.held_back).await?;
        let applied = self.write_outcomes(conn, batch).await?;
        self.mark_undelivered(conn, &batch.undelivered).await?;
        self.stop_lanes(conn, batch).await?;
        if !batch.recalled.is_empty() {
            D::script(conn, fill(&self.sql.recall, &[("{ids}", list(batch.recalled.iter().copied()))]))
                .await?;
        }
        let held = self.write_holds(conn, batch).await?;
        Ok(Settled { applied, held, ..Settled::default() })
    }

    /// Writes the outcomes of records. Returns the number of records that were as expected.
    async fn write_outcomes(&self, conn: &mut D::Connection, batch: &Batch) -> Result<usize, sqlx::Error> {
        Ok(complete::<D>(conn, &self.sql, &self.settings, &batch.completed, None).await?
            + self.write_failures(conn, batch).await?
            + self.set_aside(conn, &batch.unroutable).await?)
    }

    /// Locks the records, and leaves out those that are no longer as they were fetched: they write nothing, stop
    /// no lane and release none.
    async fn without_stale(
        &self,
        conn: &mut D::Connection,
        settlements: &[&Settlement],
    ) -> Result<Batch, sqlx::Error> {
        let ids = settlements.iter().filter(|one| !one.change.is_of_lane()).map(|one| one.id).collect();
        let found = self.lock_records(conn, ids).await?;
        let mut batch = Batch::sort(settlements.iter().copied().filter(|one| {
            one.change.is_of_lane() || found.get(&one.id).is_some_and(|row| is_current(one, row))
        }));
        // The stored count of a malformed row is not the one that its record has.
        for failure in &mut batch.failures {
            failure.attempts = found.get(&failure.id).map_or(failure.attempts, |row| row.int(1));
        }
        Ok(batch)
    }

    /// Locks records and reads the id, attempts, status and event of each.
    pub(super) async fn lock_records(
        &self,
        conn: &mut D::Connection,
        ids: Vec<RecordId>,
    ) -> Result<BTreeMap<RecordId, Row>, sqlx::Error> {
        const KINDS: &[Kind] = &[Kind::Int, Kind::Int, Kind::Int, Kind::Uuid];
        if ids.is_empty() {
            return Ok(BTreeMap::new());
        }
        let rows = D::query_text(conn, fill(&self.sql.lock_records, &[("{ids}", list(ids))]), KINDS).await?;
        Ok(rows.into_iter().map(|row| (row.int(0), row)).collect())
    }

    async fn write_failures(&self, conn: &mut D::Connection, batch: &Batch) -> Result<usize, sqlx::Error> {
        if batch.failures.is_empty() {
            return Ok(0);
        }
        let json =
            serde_json::to_string(&batch.failures).map_err(|error| sqlx::Error::Encode(error.into()))?;
        Ok(D::execute(conn, safe(&self.sql.write_failures), vec![json.into()]).await? as usize)
    }

    async fn stop_lanes(&self, conn: &mut D::Connection, batch: &Batch) -> Result<(), sqlx::Error> {
        let mut statements = Vec::new();
        for (record, by) in &batch.stopped_again {
            statements.push(filled(
                &self.sql.stop_release,
                &[("{ids}", record.to_string()), ("{to}", by.to_string())],
            ));
        }
        let stops = [
            (StopReason::Retrying, &batch.retrying),
            (StopReason::Blocked, &batch.blocked),
            (StopReason::Unroutable, &batch.unroutable),
        ];
        for (reason, ids) in stops.into_iter().filter(|(_, ids)| !ids.is_empty()) {
            let values = [
                ("{ids}", list(ids.iter().copied())),
                ("{reason}", format!("'{reason}'")),
                ("{counts}", format!("WHEN 0 THEN 0{}", batch.accounts)),
            ];
            statements
                .extend([&self.sql.reason_of_lanes, &self.sql.stop_lanes].map(|sql| filled(sql, &values)));
        }
        if statements.is_empty() { Ok(()) } else { D::script(conn, together(statements)).await }
    }

    /// Takes records out of the pending set. Returns their number.
    async fn set_aside(&self, conn: &mut D::Connection, ids: &[RecordId]) -> Result<usize, sqlx::Error> {
        if ids.is_empty() {
            return Ok(0);
        }
        let ids = [("{ids}", list(ids.iter().copied()))];
        Ok(D::execute(conn, fill(&self.sql.set_aside, &ids), Vec::new()).await? as usize)
    }

    /// Holds records behind lanes that are still stopped; the other records stay pending. Returns the number
    /// of held records.
    async fn write_holds(&self, conn: &mut D::Connection, batch: &Batch) -> Result<usize, sqlx::Error> {
        if batch.held.is_empty() {
            return Ok(0);
        }
        // A reused id may stop another key now, whose release would not return these records.
        let read = fill(&self.sql.stops_of_keys, &[("{ids}", list(batch.held.values().flatten().copied()))]);
        let stops = D::query_text(conn, read, &[Kind::Int; 2]).await?;
        let stops: BTreeSet<_> = stops.iter().map(|row| (row.int(0), row.int(1))).collect();
        let mut holds = batch.held.clone();
        holds.iter_mut().for_each(|(behind, ids)| ids.retain(|id| stops.contains(&(*id, *behind))));
        let behind = ("{ids}", list(holds.keys().copied()));
        let counts = holds.iter().map(|(record, held)| format!("WHEN {record} THEN {}", held.len()));
        let counts = ("{counts}", counts.collect::<Vec<_>>().join(" "));
        let count = filled(&self.sql.count_held, &[behind, counts]);
        let mut held = BTreeMap::new();
        for lane in lanes_of::<D>(conn, &self.sql, Some(count), holds.keys().copied()).await? {
            let ids = holds.get(&lane.record).into_iter().flatten().copied();
            held.extend(ids.filter(|id| takes_holds_of(&lane, *id)).map(|id| (id, lane.record)));
        }
        let written = self.set_aside(conn, &Vec::from_iter(held.keys().copied())).await?;
        share_stops::<D>(conn, &self.sql, &held).await?;
        Ok(written)
    }
}

/// Completes records per count of failures. Returns the number of records that were as expected.
pub(super) async fn complete<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    StoreSettings { completed, archive, .. }: &StoreSettings,
    records: &BTreeMap<u32, Vec<RecordId>>,
    events: Option<&[Uuid]>,
) -> Result<usize, sqlx::Error> {
    // All values are in the text. The text differs each time, so preparing it would cost a round trip without gain.
    let lists = |(failures, ids): (&u32, &Vec<RecordId>)| {
        [among(&D::DIALECT, ids), ("{attempts}", failures.to_string()), of_events::<D>(events)]
    };
    let lists = Vec::from_iter(records.iter().map(lists));
    if *completed == Completed::Archive {
        execute_each::<D, _>(conn, &archiving(archive, &sql.copy_to_archive), &lists).await?;
    }
    let write = if *completed == Completed::Keep { &sql.complete_keep } else { &sql.complete_delete };
    Ok(execute_each::<D, _>(conn, write, &lists).await? as usize)
}

/// The fence: moves the counter on. Returns false if the row does not have the expected counter.
pub(super) async fn move_fence<D: Driver>(
    conn: &mut D::Connection,
    sql: &Arc<str>,
    fence: FenceRow,
) -> Result<bool, sqlx::Error> {
    let numbers = [i64::from(fence.slot), fence.counter, fence.server.0].map(Value::Int);
    let values = [fence.instance.to_string().into()].into_iter().chain(numbers).collect();
    Ok(D::execute(conn, safe(sql), values).await? == 1)
}
