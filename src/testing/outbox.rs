//! Reads and drains an outbox under test.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout_at};
use uuid::Uuid;

use crate::{
    database::Database,
    handler::{PARKED_FOR, TestMode},
    model::{
        codec::decode,
        record::{Headers, OutboxEvent, RecordId, StopReason},
    },
    outbox::Outbox,
    partition::PartitionSet,
    runtime::readiness::StartError,
    schedule::ScheduleError,
    store::{Counts, Store, StoreError},
    telemetry::backlog::Stage,
};

const MAX_RECORDS: usize = 10_000;
const MAX_ROUNDS: usize = 1000;
const TIME_LIMIT: Duration = Duration::from_secs(120);

/// Why a test helper failed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum TestError {
    /// The workers could not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// A database call failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A record has the event's record type, but its payload does not decode.
    #[error("record {id} cannot be decoded: {problem}")]
    Decode {
        /// The record.
        id: RecordId,
        /// The decoder's error.
        problem: String,
    },
    /// The outbox is too large for [`scheduled`].
    #[error("the outbox holds more than {MAX_RECORDS} records: use Admin::counts instead")]
    TooManyRecords,
    /// [`run_until_idle`] reached one of its limits.
    #[error(
        "the outbox is still busy after {TIME_LIMIT:?} or {MAX_ROUNDS} rounds of retries: look for a handler \
         that hangs, always defers its record or always reports its target as unavailable, or for an open circuit: \
         to let many keys fail, give the test's breaker `keys(65_536)`"
    )]
    NeverIdle,
    /// A handler has made a mistake for which its records would wait for another build, such as calling
    /// [`sends_at`](crate::Delivery::sends_at) twice.
    #[error("{problem}")]
    Misuse {
        /// The handler, its mistake, and the remedy.
        problem: String,
    },
    /// [`tick`](super::tick) was given a name that the outbox lacks.
    #[error("the outbox has no periodic event named {name:?}: add it with OutboxBuilder::periodic")]
    UnknownSchedule {
        /// The name.
        name: String,
    },
    /// The event of a tick could not be scheduled.
    #[error(transparent)]
    Schedule(#[from] ScheduleError),
}

crate::support::report::debug_as_display!(TestError);

/// An event that is not yet delivered, with what was stored beside it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ScheduledEvent<E> {
    /// The decoded event.
    pub event: E,
    /// The id that scheduling returned.
    pub event_id: Uuid,
    /// The key under which it is ordered.
    pub key: String,
    /// Its headers, including default and inherited ones.
    pub headers: Headers,
    /// What remains of its delay, on the database's clock. `None` if it has no delay, is due or has been attempted.
    pub due_in: Option<Duration>,
}

/// The committed events of this type that are not yet delivered, in the order they were scheduled. Delayed,
/// held and failed events are included, and an event with several handlers appears once.
///
/// The outbox may hold up to 10,000 records.
pub async fn scheduled<E: OutboxEvent>(outbox: &Outbox<impl Database>) -> Result<Vec<E>, TestError> {
    Ok(scheduled_events(outbox).await?.into_iter().map(|found| found.event).collect())
}

/// Like [`scheduled`], with the key, headers and due time of each event.
pub async fn scheduled_events<E: OutboxEvent>(
    outbox: &Outbox<impl Database>,
) -> Result<Vec<ScheduledEvent<E>>, TestError> {
    let store = &outbox.inner.store;
    let mut records = store.unfinished(MAX_RECORDS + 1).await?;
    if records.len() > MAX_RECORDS {
        return Err(TestError::TooManyRecords);
    }
    let mut seen = HashSet::new();
    records.retain(|record| record.record_type == E::RECORD_TYPE && seen.insert(record.event_id));
    if records.is_empty() {
        return Ok(Vec::new());
    }
    let ids: Vec<RecordId> = records.iter().map(|record| record.id).collect();
    let mut delays = HashMap::new();
    for state in store.record_states(&ids).await? {
        if state.stage == Some(Stage::Scheduled) {
            delays.insert(state.summary.id, state.due_in);
        }
    }
    let events = records.into_iter().map(|record| {
        let event = decode(&record.content_type, &record.payload)
            .map_err(|error| TestError::Decode { id: record.id, problem: error.to_string() })?;
        Ok(ScheduledEvent {
            event,
            event_id: record.event_id,
            key: record.lane.key.to_string(),
            headers: record.headers,
            due_in: delays.get(&record.id).copied().flatten(),
        })
    });
    events.collect()
}

/// Runs the real workers until nothing is left to deliver, skipping the waits between retries and ignoring
/// rates and periodic events, and returns the counts of what remains. Events scheduled for later stay in the outbox, unless
/// you call [`make_due`](super::make_due) or [`advance`](super::advance) first.
///
/// Call this instead of [`Outbox::start`], and only on a test database: it changes the due time of records. It
/// gives up after two minutes on tokio's clock or 1,000 rounds of retries.
///
/// Behind a [circuit breaker](crate::CircuitBreaker), failures count here without evidence that the target works, unless the
/// circuit is open. A test can thus take a single record to its fallback. Ten failing keys open the circuit, and the
/// outbox then never becomes idle: give such a test [`keys(65_536)`](crate::CircuitBreaker::keys).
pub async fn run_until_idle(outbox: &Outbox<impl Database>) -> Result<Counts, TestError> {
    let (store, deadline) = (&*outbox.inner.store, Instant::now() + TIME_LIMIT);
    let _under_test = outbox.inner.registry.test_mode.enter(TestMode::UntilIdle);
    // Each round has new workers: they poll at once, and none is writing while due times change.
    for _ in 0..MAX_ROUNDS {
        round(outbox, deadline).await?;
        store.skip_backoff().await?;
        if !is_busy(store).await? {
            return Ok(outbox.admin().counts().await?);
        }
    }
    Err(TestError::NeverIdle)
}

/// Like [`run_until_idle`], but calls each ready record only once. One that fails then waits for its backoff, which
/// [`advance`](super::advance) can skip. A test can thus let a target be down, check the result, and bring it up again.
///
/// Unlike there, slow retries and circuit breakers keep a failing record for `retry.max_unavailable`, as in production.
pub async fn run_once(outbox: &Outbox<impl Database>) -> Result<Counts, TestError> {
    let _under_test = outbox.inner.registry.test_mode.enter(TestMode::Once);
    let ran = round(outbox, Instant::now() + TIME_LIMIT).await;
    outbox.inner.store.shorten_waits(PARKED_FOR, PARKED_FOR / 2).await?;
    ran?;
    Ok(outbox.admin().counts().await?)
}

async fn round(outbox: &Outbox<impl Database>, deadline: Instant) -> Result<(), TestError> {
    let running = timeout_at(deadline, outbox.start()).await.map_err(|_| TestError::NeverIdle)??;
    let drained = timeout_at(deadline, drain(outbox)).await;
    running.shutdown().await;
    if let Some(problem) = outbox.inner.registry.test_mode.take_misuse() {
        return Err(TestError::Misuse { problem });
    }
    Ok(drained.map_err(|_| TestError::NeverIdle)??)
}

async fn drain(outbox: &Outbox<impl Database>) -> Result<(), StoreError> {
    while is_busy(&*outbox.inner.store).await? {
        // Handlers may have scheduled further events.
        outbox.wake();
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

async fn is_busy(store: &dyn Store) -> Result<bool, StoreError> {
    // A long lane is released in steps, and between two steps none of its records is pending.
    let is_releasing =
        store.stops(PartitionSet::ALL).await?.iter().any(|stop| stop.reason == StopReason::Releasing);
    Ok(is_releasing || store.has_work().await?)
}
