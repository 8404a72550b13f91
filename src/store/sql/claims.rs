//! Claims of records in claimed mode.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use async_trait::async_trait;
use serde::Serialize;
use uuid::Uuid;

use super::{
    SqlStore,
    connection::call::{begin, commit, execute_each},
    dialect::Family,
    driver::{Driver, Kind},
    failing::{Failure, HeldBack},
    ignored,
    marks::Mark,
    ranges::among,
    reused_ids::of_events,
    shrinking::in_parts,
    statements::{Statements, archiving, fill, list, of_handlers, safe},
};
use crate::{
    model::{instance::InstanceId, record::RecordId},
    partition::{PARTITION_COUNT, Partition},
    rules::claim::Reading,
    store::{
        ClaimEnd, ClaimOutcome, ClaimStore, Claimed, Claiming, Completed, Mode, Source, StoreError,
        StoreSettings,
    },
};

/// How many candidates are read for each record of a claim, where they are read without locks: other claims may
/// be about to take some of them.
const CANDIDATES: usize = 4;
/// While all candidates are locked, a claim reads more, up to this many.
const MOST_CANDIDATES: usize = 16_384;
/// The most ids that a claim passes. If they have too few pending records, the next claim reads the index.
const ID_REACH: RecordId = 100_000;

/// One element of the JSON that `claimed_fail` reads.
#[derive(Serialize)]
struct FailureRow {
    id: RecordId,
    token: i64,
    #[serde(flatten)]
    failure: Failure,
}

/// Outcomes, sorted by the statement that writes them.
#[derive(Default)]
struct Sorted {
    /// Completed ids per token.
    completed: BTreeMap<i64, Vec<RecordId>>,
    /// Those of them that a fallback has completed.
    undelivered: Vec<Mark>,
    /// Released ids per token.
    released: BTreeMap<i64, Vec<RecordId>>,
    failures: Vec<FailureRow>,
    held_back: HeldBack,
    events: Option<Vec<Uuid>>,
}

impl Sorted {
    fn new<'a>(outcomes: impl Iterator<Item = &'a ClaimOutcome> + Clone) -> Self {
        let mut sorted =
            Self { events: outcomes.clone().map(|outcome| outcome.event).collect(), ..Self::default() };
        for ClaimOutcome { id, token, end, .. } in outcomes {
            let (id, token) = (*id, *token);
            match end {
                ClaimEnd::Complete => sorted.completed.entry(token).or_default().push(id),
                ClaimEnd::CompleteUndelivered { how, error } => {
                    sorted.completed.entry(token).or_default().push(id);
                    sorted.undelivered.push(Mark { id, how: *how, error: error.clone() });
                }
                ClaimEnd::Release => sorted.released.entry(token).or_default().push(id),
                ClaimEnd::Delay(delay) => {
                    sorted.failures.push(FailureRow { id, token, failure: Failure::delayed(delay) });
                    sorted.held_back.add(id, delay);
                }
                ClaimEnd::Fail { error, counted } => {
                    sorted.failures.push(FailureRow { id, token, failure: Failure::failed(error, *counted) });
                }
            }
        }
        sorted
    }
}

#[async_trait]
impl<D: Driver> ClaimStore for SqlStore<D> {
    fn has_one_writer(&self) -> bool {
        D::DIALECT.has_one_writer()
    }

    async fn enter(&self, wanted: Mode) -> Result<Mode, StoreError> {
        self.call("enter", async {
            let mut conn = self.control.borrow().await?;
            let rows = D::query_text(&mut conn, safe(&self.sql.mode), &[Kind::Text]).await?;
            let is_claimed = rows.first().is_some_and(|row| row.text(0) == Mode::Claimed.as_str());
            let entered = is_claimed
                || wanted == Mode::Claimed
                    && D::execute(&mut conn, safe(&self.sql.claimed_enter), Vec::new()).await? == 1;
            conn.keep();
            Ok(if entered { Mode::Claimed } else { Mode::Partitioned })
        })
        .await
    }

    async fn claim_or_wake(&self, claim: Claiming, woken: &[(RecordId, u8)]) -> Result<Claimed, StoreError> {
        self.call("claim records", async {
            let mut conn = self.claims.borrow().await?;
            begin::<D>(&mut conn).await?;
            let is_by_id = matches!(claim.source, Source::Pending(Reading::Ids { .. }) | Source::Record(_));
            let find = match claim.source {
                Source::Pending(Reading::Index { .. }) => &self.sql.claimed_find_pending,
                Source::Pending(Reading::Ids { .. }) => &self.sql.claimed_find_by_id,
                Source::Due | Source::DueFrom(_) | Source::Suspect | Source::SuspectsBelow(_) => {
                    &self.sql.claimed_find_due
                }
                Source::Record(_) => &self.sql.claimed_find_one,
            };
            let mut moved = Vec::new();
            let (found, is_full) = match self.sql.claimed_lock.as_ref().filter(|_| !is_by_id) {
                _ if !woken.is_empty() => {
                    (wake::<D>(&mut conn, &self.sql, &claim, woken, &mut moved).await?, false)
                }
                Some(lock) => lock_candidates::<D>(&mut conn, find, lock, &claim).await?,
                None => {
                    let found = ids::<D>(&mut conn, find, &bounds(&claim)).await?;
                    let is_full = found.len() >= claim.limit;
                    (found, is_full)
                }
            };
            let mut claimed =
                Claimed { records: Vec::new(), selected: found.len(), is_full, crashes: 0, moved };
            if !found.is_empty() {
                let values = [owned(claim.owner), leased(claim.lease), among(&D::DIALECT, &found)];
                let take = fill(&self.sql.claimed_take, &values);
                let read = if D::FAMILY == Family::Postgres {
                    fill(&self.sql.claimed_read, &[("{take}", take.0.to_string())])
                } else {
                    D::execute(&mut conn, take, Vec::new()).await?;
                    fill(&self.sql.claimed_read, &values)
                };
                claimed.records = D::read_claimed(&mut conn, read, claim.bytes).await?;
                if claim.source == Source::Suspect {
                    let crashes = ids::<D>(&mut conn, &self.sql.claimed_crashes, &values).await?;
                    claimed.crashes =
                        crashes.first().map_or(0, |crashes| u32::try_from(*crashes).unwrap_or(u32::MAX));
                }
            }
            commit::<D>(&mut conn).await?;
            conn.keep();
            claimed.records.sort_unstable_by_key(|record| record.delivery.id);
            Ok(claimed)
        })
        .await
    }

    async fn renew_claims(
        &self,
        owner: InstanceId,
        lease: Duration,
        records: &[RecordId],
    ) -> Result<Vec<RecordId>, StoreError> {
        let link = if D::DIALECT.has_one_writer() { &self.control } else { &self.settle };
        let parts = in_parts(records, |records| {
            let values = [owned(owner), leased(lease), among(&D::DIALECT, records)];
            self.call("renew claims", async move {
                let mut conn = link.borrow().await?;
                let renew = fill(&self.sql.claimed_renew, &values);
                let renewed = D::execute(&mut conn, renew, Vec::new()).await?;
                let mut lost = Vec::new();
                if (renewed as usize) < records.len() {
                    let held =
                        BTreeSet::from_iter(ids::<D>(&mut conn, &self.sql.claimed_held, &values).await?);
                    lost = records.iter().copied().filter(|id| !held.contains(id)).collect();
                }
                conn.keep();
                Ok(lost)
            })
        });
        Ok(parts.await?.concat())
    }

    async fn settle_claims(&self, owner: InstanceId, outcomes: &[ClaimOutcome]) -> Result<usize, StoreError> {
        let mut sorted = Sorted::new(outcomes.iter());
        let only_completes =
            sorted.released.is_empty() && sorted.failures.is_empty() && sorted.undelivered.is_empty();
        // One statement is a transaction of its own.
        let alone =
            only_completes && sorted.completed.len() < 2 && self.settings.completed != Completed::Archive;
        // One writer claims and settles in turn: the pages that a claim has written are still in its connection.
        let link = if D::DIALECT.has_one_writer() { &self.claims } else { &self.settle };
        let written = self.call("settle", async {
            let mut conn = link.borrow().await?;
            if !alone {
                begin::<D>(&mut conn).await?;
            }
            if !only_completes {
                // The marks that accompany these outcomes compare no token themselves.
                self.lock_records(&mut conn, outcomes.iter().map(|one| one.id).collect()).await?;
                let current =
                    ignored::current_claims::<D>(&mut conn, &self.sql, owner, ignored::claims_of(outcomes))
                        .await?;
                sorted = Sorted::new(
                    outcomes.iter().filter(|one| current.contains(&(one.id, one.token, one.event))),
                );
            }
            let written = self.write_claims(&mut conn, owner, &sorted).await?;
            if (written as usize) < outcomes.len() {
                ignored::check_claims::<D>(&mut conn, &self.sql, owner, ignored::claims_of(outcomes)).await?;
            }
            if !alone {
                commit::<D>(&mut conn).await?;
            }
            conn.keep();
            Ok(written as usize)
        });
        match written.await {
            Err(error) => Err(self.free_archive(error, list(outcomes.iter().map(|one| one.id))).await),
            written => written,
        }
    }
}

impl<D: Driver> SqlStore<D> {
    async fn write_claims(
        &self,
        conn: &mut D::Connection,
        owner: InstanceId,
        sorted: &Sorted,
    ) -> Result<u64, sqlx::Error> {
        let mut written = 0;
        written += complete_claims::<D>(
            conn,
            &self.sql,
            &self.settings,
            owner,
            &sorted.completed,
            sorted.events.as_deref(),
        )
        .await?;
        self.backdate(conn, &sorted.held_back).await?;
        self.mark_undelivered(conn, &sorted.undelivered).await?;
        let released = sorted
            .released
            .iter()
            .map(|(token, ids)| [owned(owner), among(&D::DIALECT, ids), ("{token}", token.to_string())]);
        let released = Vec::from_iter(released);
        if sorted.released.keys().any(|token| *token > 1) {
            written += execute_each::<D, _>(conn, &self.sql.release_failing, &released).await?;
        }
        written += execute_each::<D, _>(conn, &self.sql.claimed_release, &released).await?;
        if !sorted.failures.is_empty() {
            let json = serde_json::to_string(&sorted.failures);
            let json = json.map_err(|error| sqlx::Error::Encode(error.into()))?;
            let values = vec![json.into(), owner.to_string().into()];
            written += D::execute(conn, safe(&self.sql.claimed_fail), values).await?;
        }
        Ok(written)
    }
}

/// Completes claimed records per token. Returns the number of records that were still claimed.
pub(super) async fn complete_claims<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    StoreSettings { completed, archive, .. }: &StoreSettings,
    owner: InstanceId,
    records: &BTreeMap<i64, Vec<RecordId>>,
    events: Option<&[Uuid]>,
) -> Result<u64, sqlx::Error> {
    let values = Vec::from_iter(records.iter().map(|(token, ids)| {
        [owned(owner), among(&D::DIALECT, ids), ("{token}", token.to_string()), of_events::<D>(events)]
    }));
    if *completed == Completed::Archive {
        execute_each::<D, _>(conn, &archiving(archive, &sql.claimed_archive), &values).await?;
    }
    let write = if *completed == Completed::Keep { &sql.claimed_keep } else { &sql.claimed_delete };
    execute_each::<D, _>(conn, write, &values).await
}

/// Finds candidates without locks, then locks some of them. Returns those, and whether there may be more.
async fn lock_candidates<D: Driver>(
    conn: &mut D::Connection,
    find: &str,
    lock: &str,
    claim: &Claiming,
) -> Result<(Vec<RecordId>, bool), sqlx::Error> {
    let mut wanted = claim.limit * CANDIDATES;
    loop {
        let find = find.replace("{candidates}", &wanted.to_string());
        let candidates = ids::<D>(conn, &find, &bounds(claim)).await?;
        let count = candidates.len();
        if count == 0 {
            return Ok((candidates, false));
        }
        let locked =
            ids::<D>(conn, lock, &[("{ids}", list(candidates)), ("{limit}", claim.limit.to_string())])
                .await?;
        if !locked.is_empty() {
            return Ok((locked, count >= claim.limit));
        }
        if count < wanted || wanted >= MOST_CANDIDATES {
            return Ok((locked, count >= wanted));
        }
        wanted = (wanted * CANDIDATES).min(MOST_CANDIDATES);
    }
}

/// The ids that a statement finds.
async fn ids<D: Driver>(
    conn: &mut D::Connection,
    sql: &str,
    values: &[(&str, String)],
) -> Result<Vec<RecordId>, sqlx::Error> {
    let found = D::query_text(conn, fill(sql, values), &[Kind::Int]).await?;
    Ok(found.iter().map(|row| row.int(0)).collect())
}

/// The bounds of the first step of a claim.
fn bounds(claim: &Claiming) -> [(&'static str, String); 6] {
    let (first, from) = match claim.source {
        Source::Pending(Reading::Index { from }) | Source::DueFrom(from) => (from, i64::from(from.number())),
        Source::Pending(Reading::Ids { from }) | Source::Record(from) => (Partition::FIRST, from),
        Source::Due | Source::Suspect | Source::SuspectsBelow(_) => (Partition::FIRST, 0),
    };
    let to = match claim.source {
        Source::Pending(Reading::Ids { from }) => from.saturating_add(ID_REACH),
        _ => PARTITION_COUNT as i64,
    };
    let suspected = match claim.source {
        Source::Suspect => "IS NOT NULL".to_owned(),
        Source::SuspectsBelow(count) => format!("< {count}"),
        _ => "IS NULL".to_owned(),
    };
    let partitions = Partition::all().filter(|partition| *partition >= first);
    let partitions = partitions.map(|partition| i64::from(partition.number()));
    [
        ("{from}", from.to_string()),
        ("{to}", to.to_string()),
        ("{partitions}", list(partitions)),
        ("{suspected}", suspected),
        ("{handlers}", of_handlers(&claim.handlers)),
        ("{limit}", claim.limit.to_string()),
    ]
}

/// The owner as a text of SQL: a uuid needs no quoting.
fn owned(owner: InstanceId) -> (&'static str, String) {
    ("{instance}", format!("'{owner}'"))
}

fn leased(lease: Duration) -> (&'static str, String) {
    ("{lease}", micros(lease).to_string())
}

/// The microseconds of a time. The settings and the rules keep times below ten years.
fn micros(time: Duration) -> i64 {
    i64::try_from(time.as_micros()).unwrap_or(i64::MAX >> 1)
}

/// Locks those of the records that still wait as they were left, and makes them due.
async fn wake<D: Driver>(
    conn: &mut D::Connection,
    sql: &Statements,
    claim: &Claiming,
    woken: &[(RecordId, u8)],
    moved: &mut Vec<RecordId>,
) -> Result<Vec<RecordId>, sqlx::Error> {
    let tokens = BTreeMap::from_iter(woken.iter().copied().take(claim.limit));
    let values = [("{ids}", list(tokens.keys().copied())), ("{handlers}", of_handlers(&claim.handlers))];
    let mut found = Vec::new();
    for row in D::query_text(conn, fill(&sql.claimed_find_woken, &values), &[Kind::Int; 2]).await? {
        let is_unchanged = tokens.get(&row.int(0)) == Some(&(row.int(1) as u8));
        if is_unchanged { &mut found } else { &mut *moved }.push(row.int(0));
    }
    if !found.is_empty() {
        D::script(conn, fill(&sql.make_due, &[("{ids}", list(found.iter().copied()))])).await?;
    }
    Ok(found)
}
