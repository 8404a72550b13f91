//! Producers: transactions that overlap, stay open and are rolled back in whole or in part, and commits that
//! may have failed.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use fastrand::Rng;
use futures::FutureExt;
use keylane::{Outbox, OutboxEvent, ScheduleError, ScheduleOptions, Scheduled, inner::ErrorClass};
use keylane_checker::What;
use tokio::time::sleep;
use uuid::Uuid;

use crate::{
    backend::Backend,
    incidents::{Incident, STEP},
    node::{Process, Start},
    plan::Plan,
    told::{Moved, MovedAgain, Writing},
};

/// The dedup keys of all producers.
const DEDUP_KEYS: u32 = 60;
const LONGEST_SLEEP: Duration = Duration::from_secs(3);

/// Runs one transaction after another until the faults are over.
pub(crate) async fn write<DB: Backend>(
    process: Arc<Process>,
    outbox: Outbox<DB>,
    pool: DB::Pool,
    plan: Plan,
    start: Start,
    dice: Rng,
) {
    let mut writer = Writer::new(process, outbox, plan, start, dice);
    if let Some(incident) = writer.plan.features.incident {
        return writer.steadily(incident, &pool).await;
    }
    loop {
        // Opened before the check, so that the run does not count as done while a producer is about to begin.
        let _open = writer.process.world.opens();
        if writer.process.world.is_settling() {
            return;
        }
        // A quiet writer would keep the run from ending for minutes.
        let mut pause = Duration::from_micros(writer.dice.u64(..=writer.plan.pause.as_micros() as u64));
        while !pause.is_zero() && !writer.process.world.is_settling() {
            sleep(pause.min(LONGEST_SLEEP)).await;
            pause = pause.saturating_sub(LONGEST_SLEEP);
        }
        if !writer.process.world.has_enough()
            && let Ok(tx) = DB::begin(&pool).await
        {
            writer.transaction(tx).await;
        }
    }
}

/// Schedules single events while the cluster rests.
pub(crate) async fn trickle<DB: Backend>(
    process: Arc<Process>,
    outbox: Outbox<DB>,
    pool: DB::Pool,
    plan: Plan,
    dice: Rng,
) {
    let start = Start { node: None, count: 0, second: true, all: true, writers: 0 };
    let mut writer = Writer::new(process, outbox, plan, start, dice);
    loop {
        writer.rest(Duration::from_millis(1_500)).await;
        if !writer.process.world.is_resting() {
            return;
        }
        let _open = writer.process.world.opens();
        let Ok(mut tx) = DB::begin(&pool).await else { continue };
        let (number, key) = (writer.process.world.number(), writer.dice.usize(..writer.plan.keys));
        writer.schedule(&mut tx, number, &writer.plan.key(key)).await;
        writer.commit(tx, number).await;
    }
}

/// Schedules two events for each of the first keys after everything has drained, and then ends the time of rest.
pub(crate) async fn revisit<DB: Backend>(
    process: Arc<Process>,
    outbox: Outbox<DB>,
    pool: DB::Pool,
    plan: Plan,
    dice: Rng,
) {
    let start = Start { node: None, count: 0, second: true, all: true, writers: 0 };
    let mut writer = Writer::new(process, outbox, plan, start, dice);
    // The operator may be about to find that all is done.
    sleep(Duration::from_millis(500)).await;
    if let Ok(mut tx) = DB::begin(&pool).await {
        let (number, keys) = (writer.process.world.number(), writer.plan.keys.min(24));
        for key in (0..keys).chain(0..keys) {
            writer.schedule(&mut tx, number, &writer.plan.key(key)).await;
        }
        writer.commit(tx, number).await;
    }
    writer.process.world.rested();
}

struct Writer<DB: Backend> {
    process: Arc<Process>,
    outbox: Outbox<DB>,
    plan: Plan,
    start: Start,
    dice: Rng,
    /// Events that can be cancelled if they are not due, with their transactions and keys.
    delayed: Vec<(u64, Uuid, String)>,
    /// The last event of the open transaction, and its key.
    last: Option<(Uuid, String)>,
    /// Whether a statement of the open transaction has failed.
    has_failed: bool,
    /// A failed cancellation may have deleted its records, so the transaction must roll back on any store.
    cancel_failed: bool,
}

impl<DB: Backend> Writer<DB> {
    fn new(process: Arc<Process>, outbox: Outbox<DB>, plan: Plan, start: Start, dice: Rng) -> Self {
        Self {
            process,
            outbox,
            plan,
            start,
            dice,
            delayed: Vec::new(),
            last: None,
            has_failed: false,
            cancel_failed: false,
        }
    }

    /// Commits the events of an incident, step by step.
    async fn steadily(&mut self, incident: Incident, pool: &DB::Pool) {
        for step in 0.. {
            let _open = self.process.world.opens();
            if self.process.world.is_settling() {
                return;
            }
            if let Ok(mut tx) = DB::begin(pool).await {
                let number = self.process.world.number();
                for key in incident.keys(step, &mut self.dice) {
                    self.schedule(&mut tx, number, &self.plan.key(key)).await;
                }
                self.commit(tx, number).await;
            }
            sleep(STEP).await;
        }
    }

    async fn transaction(&mut self, mut tx: DB::Transaction) {
        let number = self.process.world.number();
        // At times, more records of one key than its share of the memory.
        let burst = (self.dice.u8(..15) == 0).then(|| self.dice.usize(..self.plan.keys));
        let count = if burst.is_some() { self.dice.usize(20..60) } else { self.dice.usize(1..5) };
        for _ in 0..count {
            // Producers that deadlock on keys wait a long time for each, and would not finish before the end.
            if self.process.world.is_settling() || self.is_aborted() {
                break;
            }
            let key = burst.unwrap_or_else(|| self.dice.usize(..self.plan.keys));
            let key = self.plan.key(key);
            match self.plan.habits.savepoints && self.dice.u8(..4) == 0 {
                true => self.within(&mut tx, number, &key).await,
                false => drop(self.schedule(&mut tx, number, &key).await),
            }
            if self.plan.habits.takes_back && self.dice.u8(..3) == 0 {
                self.cancel(&mut tx, number).await;
            }
            if burst.is_none() && self.dice.u8(..4) == 0 {
                self.rest(Duration::from_millis(50)).await;
            }
        }
        match self.dice.u8(..30) {
            _ if self.plan.server.as_ref().is_some_and(|server| server.is_file) => {}
            0 => self.rest(Duration::from_secs(6)).await,
            1..=5 => self.rest(Duration::from_millis(500)).await,
            _ => {}
        }
        if self.dice.u8(..8) == 0 {
            drop(tx);
            return self.rolled_back(number);
        }
        self.commit(tx, number).await;
    }

    async fn commit(&mut self, tx: DB::Transaction, number: u64) {
        if self.is_aborted() {
            drop(tx);
            return self.rolled_back(number);
        }
        self.process.note(What::Committing { tx: number });
        let last = self.last.take();
        match DB::commit(tx).await {
            Ok(()) => {
                self.process.note(What::Committed { tx: number });
                if self.dice.u8(..4) > 0 {
                    self.outbox.wake();
                }
                if let Some((event, key)) = last.filter(|_| self.plan.features.waits && self.dice.bool())
                    && self.outbox.settled(&key, Duration::from_millis(700)).await.is_ok()
                {
                    self.process.note(What::Settled { event });
                }
            }
            // A savepoint was left open.
            Err(error) if error.class == ErrorClass::Setup => self.rolled_back(number),
            Err(_) => self.process.note(What::CommitUnknown { tx: number }),
        }
    }

    /// A server may have ended the transaction after an error, whereas the model never does.
    fn is_aborted(&self) -> bool {
        self.cancel_failed || self.has_failed && self.plan.server.is_some()
    }

    fn rolled_back(&mut self, number: u64) {
        (self.last, self.has_failed, self.cancel_failed) = (None, false, false);
        self.delayed.retain(|(tx, ..)| *tx != number);
        self.process.note(What::RolledBack { tx: number });
    }

    /// Schedules some events after a savepoint, which is mostly released or rolled back to.
    async fn within(&mut self, conn: &mut DB::Connection, number: u64, key: &str) {
        let Some(mut savepoint) = DB::savepoint(conn).await else {
            self.has_failed = true;
            return;
        };
        let mut events = Vec::new();
        for _ in 0..self.dice.u8(1..4) {
            events.extend(self.schedule(&mut savepoint, number, key).await);
        }
        match self.dice.u8(..40) {
            0 if self.plan.server.is_none() => std::mem::forget(savepoint),
            1..20 => self.has_failed |= !DB::release(savepoint).await,
            _ => {
                drop(savepoint);
                self.undone(number, events);
            }
        }
    }

    fn undone(&mut self, tx: u64, events: Vec<Uuid>) {
        self.delayed.retain(|(_, event, _)| !events.contains(event));
        self.process.note(What::Undone { tx, events });
    }

    /// Cancels a delayed event, if it is not due yet.
    async fn cancel(&mut self, conn: &mut DB::Connection, number: u64) {
        if self.delayed.is_empty() || self.is_aborted() {
            return;
        }
        let (of, event, key) = self.delayed.swap_remove(self.dice.usize(..self.delayed.len()));
        match self.outbox.cancel(conn, &key, event).await {
            Ok(0) => {}
            Err(_) => self.cancel_failed = true,
            Ok(_) if of == number => self.undone(number, vec![event]),
            Ok(_) => self.process.note(What::Cancelled { tx: number, event }),
        }
    }

    /// Returns the event, unless it is certain that nothing was written.
    async fn schedule(&mut self, conn: &mut DB::Connection, number: u64, key: &str) -> Option<Uuid> {
        if self.is_aborted() {
            return None;
        }
        let (process, habits) = (Arc::clone(&self.process), self.plan.habits);
        process.world.scheduled();
        let event = Uuid::from_u128(self.dice.u128(..));
        let call = process.world.number();
        let usual_delay = self.plan.features.usual_delay.filter(|_| self.dice.bool());
        let delayed =
            usual_delay.is_some() || self.dice.u8(..15) == 0 || habits.takes_back && self.dice.u8(..4) == 0;
        let mut options = ScheduleOptions::new().event_id(event);
        let (of, handlers) = (key.to_owned(), Vec::new());
        process.note(What::Scheduling { call, tx: number, event, key: of, handlers, delayed });
        if delayed {
            let delay = usual_delay.unwrap_or_else(|| Duration::from_millis(self.dice.u64(1..3_000)));
            options = options.after(delay);
            process.note(What::Delaying { call, delay: delay.as_nanos() as u64 });
        }
        if self.plan.features.deadlines && !process.world.is_resting() && self.dice.u8(..6) == 0 {
            options = options.expires_after(Duration::from_millis(self.dice.u64(1..3_000)));
            process.note(What::Expiring { call });
        }
        if habits.takes_back && self.dice.u8(..4) == 0 {
            // It names a record key, mostly not its own.
            let dedup_key = format!("dedup-key-{}", self.dice.u32(..DEDUP_KEYS));
            options = options.dedup_key(&dedup_key);
            process.note(What::Keyed { call, dedup_key });
        }
        let writing = if habits.unwritable { Writing::draw(&mut self.dice) } else { Writing::Succeeds };
        let told = match self.tell(conn, key, writing, options).await {
            Some(Ok(scheduled)) if scheduled.duplicate => What::Duplicate { call },
            Some(Ok(_)) => What::Scheduled { call },
            Some(Err(ScheduleError::Store(_))) => What::ScheduleUnknown { call },
            Some(Err(_)) | None => What::ScheduleFailed { call },
        };
        let written = matches!(told, What::Scheduled { .. } | What::ScheduleUnknown { .. });
        self.has_failed |= matches!(told, What::ScheduleUnknown { .. });
        self.last = Some((event, key.to_owned()));
        process.note(told);
        if written && delayed {
            self.delayed.push((number, event, key.to_owned()));
        }
        written.then_some(event)
    }

    /// Schedules in one of the versions of the event. Returns `None` if the serializer panics.
    async fn tell(
        &mut self,
        conn: &mut DB::Connection,
        key: &str,
        writing: Writing,
        options: ScheduleOptions,
    ) -> Option<Result<Scheduled, ScheduleError>> {
        // A process without handlers may be of either build.
        let second = self.start.second || self.start.node.is_none() && self.dice.bool();
        let key = key.to_owned();
        match self.plan.habits.versions && second {
            true => self.schedule_one(conn, &MovedAgain { key, writing }, options).await,
            false => self.schedule_one(conn, &Moved { key, writing }, options).await,
        }
    }

    async fn schedule_one<E: OutboxEvent>(
        &self,
        conn: &mut DB::Connection,
        event: &E,
        options: ScheduleOptions,
    ) -> Option<Result<Scheduled, ScheduleError>> {
        AssertUnwindSafe(self.outbox.schedule_with(conn, event, options)).catch_unwind().await.ok()
    }

    async fn rest(&mut self, most: Duration) {
        sleep(Duration::from_micros(self.dice.u64(..=most.as_micros() as u64))).await;
    }
}
