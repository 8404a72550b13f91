//! Schedules the events of periodic ticks. Every worker tries, and the database lets one succeed.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::{Instant, sleep_until};

use super::{
    parts::WorkerParts,
    reconnect::ReconnectBackoff,
    schedules::{Declared, Ticker},
};
use crate::{
    config::OrderLevel,
    handler::TestMode,
    rules::periodic::{Progress, TickStep},
    schedule::ScheduleError,
    store::{Advance, Schedules, Store, StoreError},
    support::unwind::outlived,
    telemetry::Signal,
};

/// The clocks of the process and the database can drift apart, or be set.
const LONGEST_SLEEP: Duration = Duration::from_secs(60);
const AHEAD: &str = "the database's clock has gone back, and no tick follows until it has caught up: to repeat the \
                     times in between, delete the schedule's row from the table of periodic events";

impl Ticker {
    /// Never ends.
    pub(super) async fn run(&self, parts: &WorkerParts, store: &dyn Store) {
        if self.declared.is_empty() || parts.registry.test_mode.get() != TestMode::Off {
            return std::future::pending().await;
        }
        let mut reconnect = ReconnectBackoff::default();
        loop {
            let round = match store.schedules().await {
                Ok(schedules) => self.round(parts, store, &schedules).await,
                Err(error) => {
                    parts.report(&error);
                    Err(Instant::now() + LONGEST_SLEEP)
                }
            };
            // Whoever has scheduled a tick, it is committed by now, and this worker may own its key. MySQL cannot notify.
            parts.wake.notify();
            let wake_at = match round {
                Ok(wake_at) => {
                    reconnect = ReconnectBackoff::default();
                    wake_at
                }
                Err(wake_at) => wake_at.min(Instant::now() + reconnect.next()),
            };
            sleep_until(wake_at).await;
        }
    }

    /// Returns when the next round is due, as an error if a schedule has failed.
    async fn round(
        &self,
        parts: &WorkerParts,
        store: &dyn Store,
        read: &Schedules,
    ) -> Result<Instant, Instant> {
        let (read_at, mut pause, mut has_failed) = (Instant::now(), LONGEST_SLEEP, false);
        let mut unstored_keys = BTreeSet::new();
        for (index, stored, step) in self.steps(read) {
            let declared = &self.declared[index];
            let name = declared.periodic.name();
            let is_ahead = stored.is_some_and(|progress| progress.is_ahead(read.now));
            pause = pause.min(step.wake_at.duration_since(read.now).unwrap_or_default());
            let result = match is_ahead {
                true => Err(TickError::Event(AHEAD.to_owned())),
                false => self.store_step(parts, store, declared, (stored, step), &mut unstored_keys).await,
            };
            match result {
                Ok(true) => {
                    let mut state = self.state();
                    state.known.insert(index);
                    state.failing.remove(&index);
                    state.logged.remove(&index);
                }
                // Another worker has changed the row, but not necessarily for this tick.
                Ok(false) => pause = Duration::ZERO,
                Err(failure) => {
                    has_failed = true;
                    if is_ahead || step.tick.is_some() {
                        self.state().failing.insert(index);
                    }
                    match failure {
                        TickError::Store(error) => parts.report(&error),
                        TickError::Event(error) if self.state().logged.insert(index) => {
                            parts.observers.emit(Signal::TickFailed { schedule: name.to_owned(), error });
                        }
                        TickError::Event(_) | TickError::Behind => {}
                    }
                }
            }
        }
        for (name, progress) in read.progress.iter().filter(|(_, progress)| progress.is_abandoned(read.now)) {
            if self.names().all(|own| own != name) {
                store.forget_schedule(name, *progress).await.unwrap_or_else(|error| parts.report(&error));
            }
        }
        if has_failed { Err(read_at + pause) } else { Ok(read_at + pause) }
    }

    /// The step of each schedule with its index and its row, in the order of the ticks' times.
    fn steps(&self, read: &Schedules) -> Vec<(usize, Option<Progress>, TickStep)> {
        let started = *self.started.get_or_init(|| read.now);
        let mut steps = Vec::new();
        for (index, Declared { periodic, .. }) in self.declared.iter().enumerate() {
            let stored = read.progress.get(periodic.name()).copied();
            let is_first = !self.state().known.contains(&index);
            if let Some(step) = periodic.step(stored, (started, is_first), read.now) {
                steps.push((index, stored, step));
            }
        }
        steps.sort_by_key(|(_, _, step)| step.tick.map(|tick| tick.due));
        steps
    }

    /// Returns false if the row has changed since it was read. `unstored_keys` are those of the round's earlier ticks that may
    /// not be stored.
    async fn store_step(
        &self,
        parts: &WorkerParts,
        store: &dyn Store,
        declared: &Declared,
        (from, step): (Option<Progress>, TickStep),
        unstored_keys: &mut BTreeSet<String>,
    ) -> Result<bool, TickError> {
        if from == Some(step.progress) {
            return Ok(true);
        }
        let records = match step.tick {
            // The hook for default headers is the user's code too.
            Some(tick) => match outlived(async { (self.records_of)((declared.event)(tick)?).await }).await {
                Ok(Ok(records)) => records,
                Ok(Err(ScheduleError::Store(error))) => return Err(TickError::Store(error)),
                Ok(Err(error)) => return Err(TickError::Event(error.to_string())),
                Err(panic) => return Err(TickError::Event(panic)),
            },
            None => Vec::new(),
        };
        let key = records.first().map(|record| record.key.to_string());
        if key.as_ref().is_some_and(|key| unstored_keys.contains(key)) {
            return Err(TickError::Behind);
        }
        let (name, is_strict) = (declared.periodic.name(), parts.config.schedule.order == OrderLevel::Strict);
        let advance = Advance { name, from, to: step.progress, records: &records, is_strict };
        let advanced = store.advance_schedule(advance).await;
        if !matches!(advanced, Ok(true)) {
            unstored_keys.extend(key);
        }
        let is_stored = advanced.map_err(TickError::Store)?;
        if is_stored && !records.is_empty() {
            // The key's owner may run a version without this schedule.
            parts.owners.wake(records.iter().map(|record| record.partition).collect());
        }
        Ok(is_stored)
    }
}

enum TickError {
    Store(StoreError),
    Event(String),
    /// It would overtake an earlier tick of its key.
    Behind,
}
