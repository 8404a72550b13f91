//! Why a record has not been delivered, and what to do about it.

use std::{collections::BTreeMap, time::Duration};

use humantime_serde::re::humantime::format_duration;

use super::{
    Admin,
    fleet::{Fleet, Member},
    unhandled::{only_on_some, takes},
};
use crate::{
    handler::is_valid_name,
    model::{
        name::Name,
        record::{RecordId, Status, Undelivered, Wait},
    },
    partition::Partition,
    store::{EventRow, FailureSummary, Filter, History, Mode, RecordState, StoreError, error_in},
    telemetry::backlog::Stage,
};

/// How many pending and delayed records of a partition are searched for a key.
const SEARCHED: usize = 1_000;
/// The most stopped lanes and failed records of a key that are explained.
const LISTED: usize = 100;
/// In claimed mode, a record can stay set aside for up to this long after the worker that did it has stopped.
const SET_ASIDE_FOR: Duration = Duration::from_secs(60);

const SKIPPED: &str = "It was skipped: no route has accepted it, or its handler had nothing to send.";
const FALLBACK: &str = "It failed, and a fallback completed it.";
const DELIVERED: &str = "It was delivered.";

/// Why a record is where it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// It has failed permanently.
    Failed,
    /// An earlier record of its key has failed permanently.
    BehindFailed,
    /// It or an earlier record of its key waits for another attempt.
    Retrying,
    /// Its handler is paused.
    Paused,
    /// No worker reports a handler for it, or for an earlier record of its key.
    Unroutable,
    /// Only some workers have the handler, as during a rolling deploy.
    Rollout,
    /// The worker has the handler, but cannot decode it or an earlier record of its key.
    Undecodable,
    /// It is scheduled for a later time.
    Delayed,
    /// No live worker serves its partition.
    NoOwner,
    /// A worker has claimed it, in claimed mode.
    InFlight,
    /// Nothing is known to block it. The message says if its worker waits for locked rows.
    Queued,
    /// It was delivered and kept.
    Delivered,
    /// It is in the dead letter table.
    DeadLetter,
    /// The partition has too many records to search for the key.
    Unknown,
    /// Its handler has completed it without sending it, as a route's filter does.
    Skipped,
    /// Nothing blocks it, but its worker is [in trouble](super::TroubledWorker).
    WorkerInTrouble,
    /// It was in flight during crashes, and waits for [its last try](crate::DeliveryConfig::max_crashes).
    Suspected,
    /// It has failed, and a fallback has completed it. So has a dead letter that was later retried or discarded.
    Fallback,
}

impl Reason {
    /// The name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::BehindFailed => "behind_failed",
            Self::Retrying => "retrying",
            Self::Paused => "paused",
            Self::Unroutable => "unroutable",
            Self::Rollout => "rollout",
            Self::Undecodable => "undecodable",
            Self::Delayed => "delayed",
            Self::NoOwner => "no_owner",
            Self::InFlight => "in_flight",
            Self::Queued => "queued",
            Self::Delivered => "delivered",
            Self::DeadLetter => "dead_letter",
            Self::Skipped => "skipped",
            Self::Unknown => "unknown",
            Self::WorkerInTrouble => "worker_in_trouble",
            Self::Suspected => "suspected",
            Self::Fallback => "fallback",
        }
    }
}

/// The result of [`Admin::explain_key`] and [`Admin::explain_record`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Explanation {
    /// The record. `None` if the search for a key has reached its limit.
    pub record: Option<RecordId>,
    /// Its key.
    pub key: Name,
    /// Its handler.
    pub handler: Option<Name>,
    /// The reason.
    pub reason: Reason,
    /// The record that it waits for or that needs repair, which may be itself.
    pub blocked_by: Option<RecordId>,
    /// The time until the next attempt, or until the claim expires.
    pub due_in: Option<Duration>,
    /// The last error of that record.
    pub error: Option<String>,
    /// The reason as a sentence.
    pub message: String,
    /// The command to run next, if waiting does not help. It lacks the options that select this outbox: see
    /// [`Admin::fingerprint`].
    pub remedy: Option<String>,
    /// The time since its event was scheduled.
    pub age: Option<Duration>,
    /// The number of records that are held behind `blocked_by`.
    pub held: u64,
    /// The time since `blocked_by` stopped the key.
    pub blocked_for: Option<Duration>,
    /// What that record, or this one, waits for.
    pub(super) wait: Option<Wait>,
}

impl Explanation {
    pub(super) fn of_archived(
        EventRow { id, lane, age }: EventRow,
        marks: &BTreeMap<RecordId, Undelivered>,
    ) -> Self {
        let (reason, message) = completion(marks.get(&id));
        let delivered = Self::bare(lane.key, reason, message.to_owned());
        Self { record: Some(id), handler: Some(lane.handler), age: Some(age), ..delivered }
    }

    fn bare(key: Name, reason: Reason, message: String) -> Self {
        Self {
            record: None,
            key,
            handler: None,
            reason,
            blocked_by: None,
            due_in: None,
            error: None,
            message,
            remedy: None,
            age: None,
            held: 0,
            blocked_for: None,
            wait: None,
        }
    }
}

impl Admin {
    /// Explains the failed and blocking records of a key, and the next records of its other handlers. The result is
    /// empty if the key has no undelivered record. Dead letters are not searched. Up to fourteen statements.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert_eq!(admin.explain_key("order-42").await?[0].blocked_by, Some(record));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn explain_key(&self, key: &str) -> Result<Vec<Explanation>, StoreError> {
        let (fleet, filter, partition) = (self.fleet().await?, Filter::all().key(key), Partition::of(key));
        let front = self.store.front(partition, SEARCHED).await?;
        let mut next = BTreeMap::new();
        for (id, lane, status) in front.iter().filter(|(_, lane, _)| lane.key.as_str() == key) {
            next.entry((&lane.handler, status)).or_insert(*id);
        }
        let mut ids = self.store.failed_ids(&filter, 0, LISTED).await?;
        ids.extend(self.store.stopped_lanes(&filter, 0, LISTED).await?.iter().map(|stop| stop.record));
        ids.extend(next.into_values());
        let mut found = self.explain(&ids, &fleet).await?;
        if front.len() >= SEARCHED {
            for handler in &fleet.paused {
                if found.iter().all(|found| found.handler.as_ref() != Some(handler)) {
                    found.push(not_found(key, Some(handler), &fleet));
                }
            }
            if found.is_empty() {
                found.push(not_found(key, None, &fleet));
            }
        }
        Ok(found)
    }

    /// Explains a record or dead letter. `None` if there is none, also in the archive.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let remedy = admin.explain_record(record).await?.and_then(|found| found.remedy);
    /// assert_eq!(remedy, Some(format!("keylane failed retry {record}")));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn explain_record(&self, id: RecordId) -> Result<Option<Explanation>, StoreError> {
        let fleet = self.fleet().await?;
        let found = self.explain(&[id], &fleet).await?.pop();
        if found.as_ref().is_some_and(|found| !matches!(found.reason, Reason::Delivered | Reason::Fallback)) {
            return Ok(found);
        }
        if let Some(found) = self.explain_dead_letters(&[id], &fleet).await?.pop().or(found) {
            return Ok(Some(found));
        }
        let Some(archived) = self.store.find_archived(id).await? else { return Ok(None) };
        Ok(Some(Explanation::of_archived(archived, &self.store.marks(History::Archive, &[id]).await?)))
    }

    /// Explains several records in the statements of one. Dead letters are not searched.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert!(admin.explain_records(&[]).await?.is_empty());
    /// # Ok(())
    /// # }
    /// ```
    #[doc(hidden)]
    pub async fn explain_records(&self, ids: &[RecordId]) -> Result<Vec<Explanation>, StoreError> {
        self.explain(ids, &self.fleet().await?).await
    }

    pub(super) async fn explain_dead_letters(
        &self,
        ids: &[RecordId],
        fleet: &Fleet,
    ) -> Result<Vec<Explanation>, StoreError> {
        let letters = self.store.dead_letter_summaries(ids).await?;
        Ok(letters
            .iter()
            .map(|letter| describe(Reason::DeadLetter, letter, (letter, None), None, fleet))
            .collect())
    }

    pub(super) async fn explain(
        &self,
        ids: &[RecordId],
        fleet: &Fleet,
    ) -> Result<Vec<Explanation>, StoreError> {
        let records = self.store.record_states(ids).await?;
        let stoppers = Vec::from_iter(records.iter().filter_map(|record| record.stopped_by));
        let stops = self.store.holdups(&stoppers).await?;
        let stoppers = self.store.record_states(&stoppers).await?;
        let completed = records
            .iter()
            .filter(|record| record.status == Status::Completed)
            .map(|record| record.summary.id);
        let marks = self.store.marks(History::Kept, &Vec::from_iter(completed)).await?;
        let explain = |record: &RecordState| {
            let waits =
                !matches!(record.status, Status::Failed | Status::Completed) && record.due_in.is_none();
            let cause =
                stoppers.iter().find(|stopper| waits && record.stopped_by == Some(stopper.summary.id));
            let cause = cause.unwrap_or(record);
            let reason = match marks.get(&record.summary.id) {
                None => reason(record, cause, fleet),
                mark => completion(mark).0,
            };
            let found = describe(reason, &record.summary, (&cause.summary, cause.wait), cause.due_in, fleet);
            let stop = stops.iter().find(|stop| found.blocked_by == Some(stop.record));
            Explanation {
                held: stop.map_or(0, |stop| stop.held),
                blocked_for: stop.map(|stop| stop.since),
                ..found
            }
        };
        let mut found = Vec::from_iter(records.iter().map(explain));
        self.explain_workers(&mut found, fleet).await?;
        Ok(found)
    }
}

fn completion(mark: Option<&Undelivered>) -> (Reason, &'static str) {
    match mark {
        None => (Reason::Delivered, DELIVERED),
        Some(Undelivered::Skipped) => (Reason::Skipped, SKIPPED),
        Some(Undelivered::Fallback) => (Reason::Fallback, FALLBACK),
    }
}

/// `cause` is the record that stops the lane, or the record itself.
fn reason(record: &RecordState, cause: &RecordState, fleet: &Fleet) -> Reason {
    let FailureSummary { lane, record_type, .. } = &cause.summary;
    let is_set_aside = cause.is_set_aside();
    // Unroutable and undecodable records are stored alike. Only the handlers of the workers tell them apart.
    let handles = |member: &Member| takes(&member.report, &lane.handler, record_type);
    let has_handler = fleet.members.iter().any(|member| member.live && handles(member));
    let just_left = |member: &&Member| fleet.mode == Mode::Claimed && member.report_age < SET_ASIDE_FOR;
    let mut candidates = fleet.serving(lane.partition).chain(fleet.members.iter().filter(just_left));
    // A record that is not due again yet was set aside a moment ago, by a worker that may not report.
    let is_served = fleet.is_served(lane.partition) || is_set_aside && cause.due_in.is_some();
    match (record.status, cause.status) {
        (Status::Completed, _) => Reason::Delivered,
        (Status::Failed, _) => Reason::Failed,
        (_, Status::Failed) => Reason::BehindFailed,
        _ if cause.stage == Some(Stage::Claimed) => Reason::InFlight,
        _ if cause.stage == Some(Stage::Scheduled) => Reason::Delayed,
        _ if fleet.paused.contains(&record.summary.lane.handler) => Reason::Paused,
        _ if cause.is_deferred() => {
            if is_served {
                Reason::Queued
            } else {
                Reason::NoOwner
            }
        }
        _ if cause.due_in.is_some() && !is_set_aside => Reason::Retrying,
        _ if !is_served => Reason::NoOwner,
        _ if is_set_aside && !has_handler => Reason::Unroutable,
        _ if is_set_aside && !candidates.all(handles) => Reason::Rollout,
        // Its type has returned since it was delayed.
        (_, Status::Delayed) if is_set_aside && fleet.mode == Mode::Partitioned => Reason::Retrying,
        _ if is_set_aside => Reason::Undecodable,
        (_, Status::Delayed) if !cause.summary.error.is_empty() => Reason::Retrying,
        _ => Reason::Queued,
    }
}

fn describe(
    reason: Reason,
    record: &FailureSummary,
    (cause, wait): (&FailureSummary, Option<Wait>),
    due_in: Option<Duration>,
    fleet: &Fleet,
) -> Explanation {
    // If the handler has only dropped the type, a retry still helps: the record is then delayed, and its key resumes.
    let is_retry_futile = matches!(reason, Reason::Failed | Reason::BehindFailed | Reason::Retrying)
        && fleet.lacks_handler(&cause.lane.handler);
    let advice = if is_retry_futile { Reason::Unroutable } else { reason };
    let (mut message, remedy) = wording((advice, wait), cause, due_in.unwrap_or_default(), fleet);
    if is_retry_futile && reason != Reason::Retrying {
        message = format!(
            "Record {} failed permanently. {message} Otherwise, retry it after the deploy.",
            cause.id
        );
    }
    let blocks = matches!(
        reason,
        Reason::Failed | Reason::Retrying | Reason::Unroutable | Reason::Rollout | Reason::Undecodable
    );
    let is_behind = cause.id != record.id;
    Explanation {
        record: Some(record.id),
        key: record.lane.key.clone(),
        handler: Some(record.lane.handler.clone()),
        reason,
        blocked_by: (blocks || is_behind).then_some(cause.id),
        due_in,
        error: error_in(Some(cause.error.clone())),
        message: if is_behind { format!("It waits behind record {}. {message}", cause.id) } else { message },
        remedy: remedy.map(|words| format!("keylane {words}")),
        age: Some(record.age),
        held: 0,
        blocked_for: None,
        wait,
    }
}

fn wording(
    (reason, wait): (Reason, Option<Wait>),
    cause: &FailureSummary,
    due_in: Duration,
    fleet: &Fleet,
) -> (String, Option<String>) {
    let FailureSummary { id, lane, record_type, attempts, .. } = cause;
    let (handler, due_in) = (&lane.handler, format_duration(Duration::from_secs(due_in.as_secs())));
    let message = match reason {
        Reason::Failed | Reason::BehindFailed => {
            format!("Record {id} failed permanently. Fix the cause and retry it, or discard it.")
        }
        Reason::Retrying if wait == Some(Wait::Unreserved) => {
            format!(
                "The database has not reserved a turn of the account of record {id}. It is asked again in {due_in}."
            )
        }
        Reason::Retrying if wait == Some(Wait::SlowRetry) => {
            format!(
                "Record {id} has used up its retries, and is retried in {due_in} (failed attempts: {attempts})."
            )
        }
        Reason::Retrying => format!("Record {id} is retried in {due_in} (failed attempts: {attempts})."),
        Reason::Paused => format!("Handler {handler} is paused."),
        Reason::Unroutable => format!(
            "No worker reports a handler {handler} for {record_type}. Deploy one, or wait for its rollout. \
             Discard record {id} only if the handler was removed on purpose."
        ),
        Reason::Rollout => format!(
            "Record {id} is delivered when a worker that has its handler takes it. Only some workers report {}.",
            only_on_some(&fleet.members, handler, record_type).unwrap_or_else(|| "one".to_owned())
        ),
        Reason::Undecodable => format!(
            "Handler {handler} cannot decode record {id}, or has misused sends_at; the worker's log says which. Deploy a version \
             that can handle it, or wait for its rollout. Replace the payload only if it is malformed."
        ),
        Reason::Delayed => format!("It is scheduled for delivery in {due_in}."),
        Reason::NoOwner => no_owner(lane.partition, fleet.mode),
        Reason::InFlight => {
            format!("A worker has claimed it. Unless renewed, the claim expires in {due_in}.")
        }
        Reason::Queued if wait == Some(Wait::Throttled) => {
            format!(
                "Record {id} waits for the rate of its account. Handler {handler} is called at its turn, and in {due_in} at the latest."
            )
        }
        Reason::Queued if wait == Some(Wait::Locked) => {
            format!(
                "Record {id} has met a row that another transaction had locked, and is tried again in {due_in}."
            )
        }
        Reason::Queued if wait == Some(Wait::Deferred) => {
            format!("Handler {handler} has deferred record {id}, and is called again in {due_in}.")
        }
        Reason::Queued | Reason::Unknown | Reason::WorkerInTrouble | Reason::Suspected => {
            "Nothing blocks it: it is queued or in flight.".to_owned()
        }
        Reason::Skipped => SKIPPED.to_owned(),
        Reason::Fallback => FALLBACK.to_owned(),
        Reason::Delivered => DELIVERED.to_owned(),
        Reason::DeadLetter => "It failed permanently and is in the dead letter table.".to_owned(),
    };
    let remedy = match reason {
        Reason::Retrying if wait == Some(Wait::Unreserved) => Some("doctor".to_owned()),
        Reason::Failed | Reason::BehindFailed | Reason::Retrying => Some(format!("failed retry {id}")),
        Reason::Paused => resume(handler),
        Reason::Unroutable => Some("doctor".to_owned()),
        Reason::Undecodable => Some(format!("held replace {id} --payload FILE")),
        Reason::NoOwner => Some("instances list".to_owned()),
        Reason::DeadLetter => Some(format!("dead-letters retry {id}")),
        _ => None,
    };
    (message, remedy)
}

/// The command is pasted into a shell.
fn resume(handler: &str) -> Option<String> {
    is_valid_name(handler).then(|| format!("handlers resume {handler}"))
}

fn no_owner(partition: Partition, mode: Mode) -> String {
    match mode {
        Mode::Claimed => "No worker is alive. Start one.".to_owned(),
        Mode::Partitioned => {
            format!("No live worker owns partition {partition}. Start one, or wait for the takeover.")
        }
    }
}

/// The search has reached its limit without finding a record of the key, or one for this `paused` handler.
fn not_found(key: &str, paused: Option<&Name>, fleet: &Fleet) -> Explanation {
    let (partition, status) = (Partition::of(key), Some("status".to_owned()));
    let behind = format!("behind the first {SEARCHED} of partition {partition}");
    let (reason, message, remedy) = match paused {
        Some(handler) => (
            Reason::Paused,
            format!("Handler {handler} is paused. Any records of the key for it wait {behind}."),
            resume(handler),
        ),
        None if !fleet.is_served(partition) => (Reason::NoOwner, no_owner(partition, fleet.mode), status),
        None => (Reason::Unknown, format!("The key is not blocked. Any records of it are {behind}."), status),
    };
    let remedy = remedy.map(|words| format!("keylane {words}"));
    Explanation { handler: paused.cloned(), remedy, ..Explanation::bare(key.into(), reason, message) }
}
