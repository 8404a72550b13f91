//! Finds the records in memory that an operator has discarded.
//!
//! A due record keeps its status while it waits in memory, so a repair can still delete it. Fetches would not notice,
//! because they stop while memory is full.

use std::{
    collections::HashSet,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use tokio::{
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    time::{Instant, sleep_until},
};

use crate::{
    delivery::background::Task,
    model::record::RecordId,
    state::ownership::{Ownership, Permit},
    store::{Store, StoreError},
    telemetry::Observers,
};

/// A record is first checked in its second round, which leaves half of a poll interval for the statements.
const ROUNDS_PER_POLL: u32 = 4;
const IDS_AT_ONCE: usize = 10_000;

struct Watched {
    id: RecordId,
    is_discarded: Weak<AtomicBool>,
    /// The count of changes before the record was last seen in the table.
    seen_at: Option<i64>,
}

pub(crate) struct Discards {
    arrivals: UnboundedSender<Watched>,
    _task: Task<()>,
}

impl Discards {
    pub(crate) fn start(
        store: Arc<dyn Store>,
        ownership: Ownership,
        observers: Observers,
        poll_interval: Duration,
    ) -> Self {
        let (arrivals, arrived) = unbounded_channel();
        let round = (poll_interval / ROUNDS_PER_POLL).clamp(Duration::from_millis(1), Duration::from_secs(1));
        Self { arrivals, _task: Task::start(keep_checking(arrived, store, ownership, observers, round)) }
    }

    /// The permit allows no call once the record has been found missing.
    pub(crate) fn watch(&self, id: RecordId, permit: &mut Permit) {
        drop(self.arrivals.send(Watched { id, is_discarded: permit.discard_flag(), seen_at: None }));
    }
}

async fn keep_checking(
    mut arrived: UnboundedReceiver<Watched>,
    store: Arc<dyn Store>,
    ownership: Ownership,
    observers: Observers,
    round: Duration,
) {
    let (mut watched, mut began) = (Vec::new(), Instant::now());
    loop {
        if watched.is_empty() {
            let Some(first) = arrived.recv().await else { return };
            watched.push(first);
            began = Instant::now();
        }
        watched.extend(std::iter::from_fn(|| arrived.try_recv().ok()));
        // Most records are delivered within a round, and cost no statement.
        sleep_until(began + round).await;
        began = Instant::now();
        watched.retain(|record| record.is_discarded.strong_count() > 0);
        if !watched.is_empty()
            && let Err(error) = check(&*store, &ownership, &mut watched).await
        {
            observers.emit(error.signal());
            began = Instant::now() + crate::delivery::ERROR_PAUSE;
        }
    }
}

async fn check(store: &dyn Store, ownership: &Ownership, watched: &mut [Watched]) -> Result<(), StoreError> {
    let changes = Some(store.changes().await?);
    let mut unsure = Vec::from_iter(watched.iter_mut().filter(|record| record.seen_at != changes));
    for records in unsure.chunks_mut(IDS_AT_ONCE) {
        let ids = Vec::from_iter(records.iter().map(|record| record.id));
        let existing: HashSet<RecordId> = store.existing(&ids).await?.into_iter().collect();
        for record in records {
            record.seen_at = changes;
            if let Some(flag) = record.is_discarded.upgrade().filter(|_| !existing.contains(&record.id)) {
                flag.store(true, SeqCst);
                ownership.changed().notify();
            }
        }
    }
    Ok(())
}
