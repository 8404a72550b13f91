//! A call of a handler of the simulation, from its begin to its end.

use std::{
    ops::Range,
    sync::{Mutex, atomic::Ordering::Relaxed},
    time::Duration,
};

use keylane::{Delivery, HandlerError};
use keylane_checker::{CallKind, Called, End, What};
use tokio::time::Instant;

use crate::{
    fate::Fate,
    node::{Process, lock},
    panics::{Unspeakable, panicking},
    plan::{PLAIN_CALLS, TRANSACTIONAL_CALLS},
    takeover::judge_progress,
    timing::judge_rate,
};

/// A call under way. If it is dropped before its end, the drop is its end.
pub(crate) struct UnderWay<'a> {
    process: &'a Process,
    kind: CallKind,
    in_transactions: bool,
    timeout: Duration,
    pub(crate) call: u64,
    /// The ends of the records so far, in the order of the call.
    pub(crate) ends: Vec<End>,
    records: usize,
    began: Instant,
    /// The same on the true clock.
    began_at: u64,
    /// The start of its timeout, which in a shared transaction is that of the first call.
    timed_from: Instant,
    /// The lapses of its process before it began.
    lapses: u64,
    done: bool,
    drop_panics: bool,
    /// Whether the call has ended its transaction, which fails all its records however the call ends.
    pub(crate) has_ended_transaction: bool,
}

impl<'a> UnderWay<'a> {
    /// Begins a call of these records. `in_transactions` says whether its handler is transactional.
    pub(crate) fn begin(
        process: &'a Process,
        kind: CallKind,
        (in_transactions, timeout): (bool, Duration),
        deliveries: &[&Delivery],
    ) -> Self {
        let call = process.world.number();
        let records = deliveries.iter().map(|delivery| {
            let (event, handler) = process.world.identify(delivery.id, delivery.event_id, &delivery.handler);
            Called {
                id: delivery.id,
                event,
                handler: handler.to_owned(),
                key: delivery.key.to_string(),
                partition: delivery.partition.index() as u16,
                attempt: delivery.attempt,
                generation: delivery.generation.0,
            }
        });
        let (place, name) = if in_transactions { (1, TRANSACTIONAL_CALLS) } else { (0, PLAIN_CALLS) };
        if let Some(value) = process.calls[place].begin() {
            process.note(What::Sampled { name: name.to_owned(), value });
        }
        process.note(What::CallBegan {
            call,
            instance: process.identity.instance(),
            kind,
            records: records.collect(),
        });
        if let Some(first) = deliveries.first().filter(|_| kind != CallKind::Fallback) {
            judge_rate(&process.world, &first.handler, None);
        }
        Self {
            process,
            kind,
            in_transactions,
            timeout,
            call,
            ends: Vec::new(),
            records: deliveries.len(),
            began: Instant::now(),
            began_at: process.world.time.now(),
            timed_from: Instant::now(),
            lapses: process.lapses.load(Relaxed),
            done: false,
            drop_panics: false,
            has_ended_transaction: false,
        }
    }

    /// Works on the next record.
    pub(crate) async fn one(&mut self, fate: Fate) -> Result<(), HandlerError> {
        self.drop_panics |= fate.drop_panics;
        if !fate.takes.is_zero() {
            tokio::time::sleep(fate.takes).await;
            judge_progress(self.process, self.began_at, self.lapses);
        }
        self.ends.push(fate.end);
        match fate.end {
            End::Failed if fate.text_panics => Err(HandlerError::new(Unspeakable::of(self.process))),
            End::Failed => Err(HandlerError::new("as its fate says")),
            End::Permanent => Err(HandlerError::permanent("as its fate says")),
            End::Unavailable => Err(HandlerError::unavailable(Duration::from_millis(100))),
            End::Panicked => {
                self.whole(End::Panicked);
                self.end();
                panicking("the handler");
            }
            End::TimedOut => {
                self.ends.pop();
                std::future::pending().await
            }
            End::Ok | End::Refused | End::Dropped => Ok(()),
        }
    }

    /// Ends the call with a failure as a whole, which is a failure of its first record. A transaction of
    /// several records is tried again in parts, so its records get no result.
    pub(crate) fn whole(&mut self, end: End) {
        let several = self.kind == CallKind::TransactionalBatch && self.records > 1;
        self.ends = vec![End::Dropped; self.records];
        if self.has_ended_transaction {
            self.ends.fill(End::Refused);
        } else if !several && let Some(first) = self.ends.first_mut() {
            *first = end;
        }
    }

    /// Ends the call with the ends so far.
    pub(crate) fn end(&mut self) {
        // Whatever the handler has returned, the call ends in a panic.
        if self.drop_panics && !self.done {
            self.whole(End::Panicked);
        }
        self.note_end();
    }

    fn note_end(&mut self) {
        if !self.done {
            self.process.calls[usize::from(self.in_transactions)].end();
        }
        self.done = true;
        let ends = std::mem::take(&mut self.ends);
        self.process.note(What::CallEnded { call: self.call, ends });
    }
}

/// The time that a shared transaction has used. On the paused clock, its next call begins at the instant at which the
/// previous one ended. Another transaction that begins at that very instant is judged too leniently.
#[derive(Default)]
pub(crate) struct SharedTimeout(Mutex<Option<Range<Instant>>>);

impl SharedTimeout {
    pub(crate) fn apply_to(&self, call: &mut UnderWay<'_>) {
        if let Some(before) = lock(&self.0).take().filter(|before| before.end == call.began) {
            call.timed_from = before.start;
        }
    }

    pub(crate) fn pass_on(&self, call: &UnderWay<'_>) {
        *lock(&self.0) = Some(call.timed_from..Instant::now());
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        if !self.done {
            // Only in a process that ends there is no clock.
            let dead = self.process.dead.load(Relaxed);
            let process = self.process;
            // A timeout after a suspension counts no more than a cancellation.
            let cancelled = process.lapses.load(Relaxed) > self.lapses;
            // In real time, the library's timer has started somewhat earlier. But a shutdown ends calls of any age.
            let is_shut_down = || process.cancels_at.get().is_some_and(|at| Instant::now() >= *at);
            let is_inexact = process.world.server.is_some() && !is_shut_down();
            let limit = if is_inexact { self.timeout / 2 } else { self.timeout };
            let timed_out = !dead && !cancelled && self.began.elapsed() >= limit;
            let is_cut_short = self.timed_from.elapsed() < limit;
            if is_cut_short && process.world.server.is_none() {
                process.note(What::CallCancelled { call: self.call });
            }
            let end = match (timed_out, self.drop_panics) {
                // The end of a cancelled call's drop is not recorded.
                _ if cancelled || is_cut_short => End::Dropped,
                (_, true) => End::Panicked,
                (true, false) => End::TimedOut,
                (false, false) => End::Dropped,
            };
            self.whole(end);
            self.note_end();
        }
        if self.drop_panics && !std::thread::panicking() {
            panicking("the handler's future, as it was dropped");
        }
    }
}
