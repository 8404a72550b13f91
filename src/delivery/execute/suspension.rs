//! Suspends runs while the short lease of early takeover has lapsed.
//!
//! A future that is not polled does no more than one that was dropped, and it can continue if the instance turns out to
//! own its partitions still. A run whose calls do something when they are dropped is dropped instead: a transaction
//! would keep its locks from the peers, and a client with a queue of its own would keep sending.

use std::{
    future::{Future, poll_fn},
    pin::Pin,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    task::{Poll, ready},
    time::Duration,
};

use tokio::sync::watch;

/// Whether the runs of an instance are suspended.
#[derive(Default)]
pub(super) struct Suspension {
    /// A copy of `changes`, so that a poll takes no lock.
    is_on: AtomicBool,
    changes: watch::Sender<bool>,
    /// When the last suspension began, in microseconds on the clock; 0 if there was none.
    began: AtomicU64,
    keeps_transactions: AtomicBool,
}

impl Suspension {
    pub(super) fn set(&self, on: bool, now: Duration) {
        if self.is_on.load(SeqCst) == on {
            return;
        }
        if on {
            self.began.store(now.as_micros() as u64 + 1, SeqCst);
        }
        // `is_on` is never set while `changes` is not, or a suspended run would spin.
        self.changes.send_if_modified(|now| {
            self.is_on.store(on, SeqCst);
            std::mem::replace(now, on) != on
        });
    }

    pub(super) fn keep_transactions(&self, keeps: bool) {
        self.keeps_transactions.store(keeps, SeqCst);
    }

    /// Whether a call that started at this time has been suspended.
    pub(super) fn has_met(&self, started: Duration) -> bool {
        Duration::from_micros(self.began.load(SeqCst)) > started
    }

    /// Polls a run except during suspensions. If it is not `suspendable`, the first one ends the wait, and the caller
    /// drops the run.
    pub(super) async fn attend(
        &self,
        mut run: Pin<&mut impl Future<Output = ()>>,
        suspendable: bool,
        is_transactional: bool,
    ) {
        let (mut begin, mut end) = (None, None);
        poll_fn(|context| {
            loop {
                while self.is_on.load(SeqCst) {
                    if !suspendable || is_transactional && !self.keeps_transactions.load(SeqCst) {
                        return Poll::Ready(());
                    }
                    ready!(end.get_or_insert_with(|| self.until(false)).as_mut().poll(context));
                    end = None;
                }
                let polled = run.as_mut().poll(context);
                if polled.is_ready() || suspendable && !is_transactional {
                    return polled;
                }
                ready!(begin.get_or_insert_with(|| self.until(true)).as_mut().poll(context));
                begin = None;
            }
        })
        .await;
    }

    /// Boxed, because most runs never need it.
    fn until(&self, on: bool) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let mut changes = self.changes.subscribe();
        Box::pin(async move { drop(changes.wait_for(|now| *now == on).await) })
    }
}
