//! Serves `Delivery::sends_at`. The [rule](crate::rules::rate::account) decides who gets an account's turns.
//!
//! A call asks in `calls`. If it is refused, its record is delayed with its place, and joins its line once that is stored. The
//! `driver` reserves turns and wakes records. They meet in the `ledger`, under one lock.

mod calls;
mod driver;
mod ledger;
mod shared;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{sync::Semaphore, time::Instant};

use self::{
    calls::OfHandler,
    ledger::Ledger,
    shared::{Shared, place},
};
use super::{background::Task, reservations::Reservations};
use crate::{
    handler::{Registry, Throttle},
    model::record::{Delay, RecordId, Stop, Wait},
    partition::PartitionSet,
    rules::{fairness::tenants::TenantSeparator, rate::account::Departure},
    store::{FenceRow, Mode, Store},
    support::wake::Wake,
    telemetry::Observers,
};

/// One in this many calls may sleep, of the instance and of each handler. Woken records are not counted.
const CALLS_PER_SLEEPER: usize = 4;

/// The accounts of an instance. Dropping the last clone ends their task.
#[derive(Clone)]
pub(super) struct Accounts {
    shared: Arc<Shared>,
    /// By the number of the handler.
    handlers: Arc<[Arc<dyn Throttle>]>,
    _driver: Arc<Task<()>>,
}

impl Accounts {
    pub(super) fn new(
        registry: &Registry,
        (store, fence): (&Arc<dyn Store>, Option<FenceRow>),
        (reservations, observers): (&Reservations, &Observers),
        concurrency: usize,
    ) -> Self {
        let mode = if fence.is_some() { Mode::Partitioned } else { Mode::Claimed };
        let shared = Arc::new(Shared {
            fence,
            origin: Instant::now(),
            sleepers: Semaphore::new(concurrency / CALLS_PER_SLEEPER),
            ledger: Mutex::new(Ledger::new(mode)),
            work: Wake::default(),
            due: Wake::default(),
        });
        let handlers = registry.entries().map(|entry| -> Arc<dyn Throttle> {
            Arc::new(OfHandler {
                shared: Arc::clone(&shared),
                entry: Arc::clone(entry),
                sleepers: Semaphore::new(entry.concurrency.unwrap_or(concurrency) / CALLS_PER_SLEEPER),
                test_mode: registry.test_mode.clone(),
            })
        });
        let handlers = handlers.collect();
        let driver =
            driver::run(Arc::clone(&shared), Arc::clone(store), reservations.clone(), observers.clone());
        Self { shared, handlers, _driver: Arc::new(Task::start(driver)) }
    }

    pub(super) fn of(&self, handler: usize) -> Option<Arc<dyn Throttle>> {
        self.handlers.get(handler).cloned()
    }

    /// Returns when woken records are due, or in claimed mode are to be [taken](Self::take_woken).
    pub(super) async fn have_woken(&self) {
        self.shared.due.notified().await;
    }

    pub(super) fn take_woken(&self, most: usize) -> Vec<(RecordId, u8)> {
        self.shared.with(|ledger, _| ledger.take_woken(most))
    }

    /// Some of these woken records were not claimed. They may be gone, and the `moved` ones are no longer this instance's.
    pub(super) fn missed(&self, woken: &[(RecordId, u8)], moved: &[RecordId]) {
        self.shared.with(|ledger, now| {
            ledger.forget(moved, now);
            ledger.to_check.extend(woken.iter().map(|(record, _)| record));
        });
        self.shared.work.notify();
    }

    /// The claim of these records has failed.
    pub(super) fn wake_again(&self, woken: &[(RecordId, u8)]) {
        self.shared.with(|ledger, _| ledger.wake_again(woken.iter().map(|(record, _)| *record).collect()));
        self.shared.work.notify();
    }

    /// The outcomes of these records are stored. An earlier wake would have been overwritten.
    pub(super) fn settled<'a>(&self, outcomes: impl Iterator<Item = (RecordId, Option<&'a Delay>)>) {
        self.shared.with(|ledger, now| {
            for (record, delay) in outcomes {
                match delay {
                    Some(Delay { place: Some(place), .. }) => ledger.join(record, **place, now),
                    Some(Delay { counted: true, .. }) => {
                        ledger.leave(record, Departure::Failed(Duration::ZERO), now)
                    }
                    Some(delay) if delay.wait != Some(Wait::NoHandler) => {
                        ledger.leave(record, Departure::Failed(delay.duration), now);
                    }
                    _ => ledger.leave(record, Departure::Unasked, now),
                }
            }
            ledger.step_changed(now);
        });
    }

    /// Continues the lines of former owners, from the stops that they have left.
    pub(super) fn adopt(&self, stops: &[Stop], registry: &Registry, tenants: &TenantSeparator) {
        let place_of = |stop: &Stop| {
            // Without its handler it is woken all the same, and then treated as any such record.
            let entry = registry.entry_of(&stop.addressee.as_ref()?.handler);
            let line = (entry.map_or(usize::MAX, |entry| entry.number), tenants.name_in(&stop.lane.key));
            Some((stop.record, place(stop.account()?, line, stop.record, stop.lane.partition)))
        };
        if !stops.is_empty() {
            self.shared.with(|ledger, now| ledger.adopt(stops.iter().filter_map(place_of), now));
        }
    }

    /// Forgets the records of all other partitions.
    pub(super) fn keep_only(&self, open: PartitionSet) {
        self.shared.with(|ledger, now| ledger.keep_only(open, now));
    }
}
