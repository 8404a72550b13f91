//! Reads and drains an outbox under test.

use std::{
    collections::HashSet,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    database::Database,
    model::{
        codec::decode,
        record::{OutboxEvent, RecordId, StopReason},
    },
    outbox::Outbox,
    partition::PartitionSet,
    runtime::readiness::StartError,
    store::{Counts, Store, StoreError},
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
         that hangs or always reports its target as unavailable, or for an open circuit: to let many keys fail, give the \
         test's breaker `keys(65_536)`"
    )]
    NeverIdle,
}

crate::support::report::debug_as_display!(TestError);

/// The committed events of this type that are not yet delivered, in the order they were scheduled. Delayed,
/// held and failed events are included, and an event with several handlers appears once.
///
/// The outbox may hold up to 10,000 records.
pub async fn scheduled<E: OutboxEvent>(outbox: &Outbox<impl Database>) -> Result<Vec<E>, TestError> {
    let mut records = outbox.inner.store.unfinished(MAX_RECORDS + 1).await?;
    if records.len() > MAX_RECORDS {
        return Err(TestError::TooManyRecords);
    }
    let mut seen = HashSet::new();
    records.retain(|record| record.record_type == E::RECORD_TYPE && seen.insert(record.event_id));
    let events = records.iter().map(|record| {
        decode(&record.content_type, &record.payload)
            .map_err(|error| TestError::Decode { id: record.id, problem: error.to_string() })
    });
    events.collect()
}

/// Runs the real workers until nothing is left to deliver, skipping the waits between retries, and returns
/// the counts of what remains. Events scheduled for later stay in the outbox.
///
/// Call this instead of [`Outbox::start`], and only on a test database: it changes the due time of records. It
/// gives up after two minutes on tokio's clock or 1,000 rounds of retries.
///
/// Behind a [circuit breaker](crate::CircuitBreaker), failures count here without evidence that the target works, unless the
/// circuit is open. A test can thus take a single record to its fallback. Ten failing keys open the circuit, and the
/// outbox then never becomes idle: give such a test [`keys(65_536)`](crate::CircuitBreaker::keys).
pub async fn run_until_idle(outbox: &Outbox<impl Database>) -> Result<Counts, TestError> {
    let (store, deadline) = (&*outbox.inner.store, Instant::now() + TIME_LIMIT);
    let _under_test = Raised::new(&outbox.inner.registry.is_under_test);
    // Each round has new workers: they poll at once, and none is writing while due times change.
    for _ in 0..MAX_ROUNDS {
        let running = timeout_at(deadline, outbox.start()).await.map_err(|_| TestError::NeverIdle)??;
        let drained = timeout_at(deadline, drain(outbox)).await;
        running.shutdown().await;
        drained.map_err(|_| TestError::NeverIdle)??;
        store.skip_backoff().await?;
        if !is_busy(store).await? {
            return Ok(outbox.admin().counts().await?);
        }
    }
    Err(TestError::NeverIdle)
}

/// Keeps a flag set until it is dropped.
struct Raised<'a>(&'a AtomicBool);

impl<'a> Raised<'a> {
    fn new(flag: &'a AtomicBool) -> Self {
        flag.store(true, Relaxed);
        Self(flag)
    }
}

impl Drop for Raised<'_> {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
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
