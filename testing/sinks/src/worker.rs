//! An outbox in memory that delivers to one sink.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use keylane::{
    Observer, Outbox, RawEvent, Registration, RetryPolicy, Running, ScheduleError, ScheduleOptions, Signal,
    admin::Status,
    memory::{Memory, MemoryPool},
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

pub const TRACE_ID: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const LIMIT: Duration = Duration::from_secs(240);

pub struct Worker {
    pub outbox: Outbox<Memory>,
    running: Running,
    tally: watch::Sender<Tally>,
}

#[derive(Default)]
struct Tally {
    outages: usize,
    failures: Vec<String>,
    errors: BTreeSet<String>,
}

struct Counter(watch::Sender<Tally>);

impl Observer for Counter {
    fn on(&self, signal: &Signal) {
        if let Signal::AttemptFailed { error, .. } | Signal::RecordFailed { error, .. } = signal {
            self.0.send_modify(|tally| _ = tally.errors.insert(error.clone()));
        }
        match signal {
            Signal::TargetUnavailable { .. } => self.0.send_modify(|tally| tally.outages += 1),
            Signal::RecordFailed { error, .. } => {
                self.0.send_modify(|tally| tally.failures.push(error.clone()))
            }
            _ => {}
        }
    }
}

impl Worker {
    /// There are no retries, so every counted attempt shows as a failure.
    pub async fn start(sink: Registration) -> Self {
        let tally = watch::Sender::new(Tally::default());
        let sink = sink.retry(RetryPolicy::fixed(Duration::from_secs(1)).max_retries(0));
        let outbox = Outbox::builder(MemoryPool::new()).handler(sink).observer(Counter(tally.clone()));
        let outbox = outbox.build().await.unwrap();
        outbox.migrate().await.unwrap();
        Self { running: outbox.start().await.unwrap(), outbox, tally }
    }

    /// Schedules the events in one transaction and returns their ids.
    pub async fn schedule(&self, events: impl IntoIterator<Item = RawEvent>) -> Vec<String> {
        self.schedule_with(events, ScheduleOptions::new()).await
    }

    pub async fn schedule_with(
        &self,
        events: impl IntoIterator<Item = RawEvent>,
        options: ScheduleOptions,
    ) -> Vec<String> {
        let scheduled = self.outbox.transaction(async |tx| {
            let mut ids = Vec::new();
            for event in events {
                let options = options.clone().trace_id(TRACE_ID);
                ids.push(self.outbox.schedule_raw(tx, event, options).await?.event_id.to_string());
            }
            Ok::<_, ScheduleError>(ids)
        });
        scheduled.await.unwrap()
    }

    /// The records that have neither completed nor failed.
    pub async fn backlog(&self) -> u64 {
        let counts = self.outbox.admin().counts().await.unwrap();
        [Status::Pending, Status::Delayed, Status::Held].into_iter().map(|status| counts.of(status)).sum()
    }

    pub async fn until_backlog(&self, at_most: u64) {
        let drained = async {
            while self.backlog().await > at_most {
                sleep(Duration::from_millis(50)).await;
            }
        };
        assert!(timeout(LIMIT, drained).await.is_ok(), "stalled: {:?}", self.tally.borrow().failures.first());
    }

    pub fn outages(&self) -> usize {
        self.tally.borrow().outages
    }

    /// Waits until the sink next reports an outage, or a record has failed instead.
    pub async fn until_unavailable(&self) {
        let (before, mut tally) = (self.outages(), self.tally.subscribe());
        let reported = tally.wait_for(|tally| tally.outages > before || !tally.failures.is_empty());
        timeout(LIMIT, reported).await.expect("no outage was reported").unwrap();
    }

    /// Keeps sending records of the key `steady` until this many others have failed. A sink needs them to tell bad
    /// records from an outage.
    pub async fn until_failed_beside_traffic(&self, failures: usize) {
        let traffic = async {
            for number in 0.. {
                if self.tally.borrow().failures.len() >= failures {
                    break;
                }
                self.schedule([RawEvent::new("order.placed", "steady", number.to_string())]).await;
                sleep(Duration::from_millis(200)).await;
            }
        };
        timeout(LIMIT, traffic).await.expect("too few records have failed");
    }

    /// Waits until a record has failed or waits for its target, and returns the errors so far.
    pub async fn errors(&self) -> BTreeSet<String> {
        let mut tally = self.tally.subscribe();
        let has_ended = |tally: &Tally| tally.outages + tally.failures.len() > 0 && !tally.errors.is_empty();
        timeout(LIMIT, tally.wait_for(has_ended)).await.expect("nothing has failed").unwrap().errors.clone()
    }

    pub fn failures(&self) -> Vec<String> {
        self.tally.borrow().failures.clone()
    }

    /// Waits until only `held` records are left, and returns the errors of the failed ones.
    pub async fn finish(self, held: u64) -> Vec<String> {
        self.until_backlog(held).await;
        self.running.shutdown().await;
        self.tally.send_replace(Tally::default()).failures
    }

    /// Waits until every record has completed at its first attempt.
    pub async fn drain(self) {
        assert_eq!(self.finish(0).await.first(), None);
    }
}

/// For each number, one event per key with the number as its body.
pub fn numbered(keys: usize, numbers: Range<usize>) -> impl Iterator<Item = RawEvent> {
    numbers.flat_map(move |n| {
        (0..keys).map(move |key| RawEvent::new("order.placed", format!("key-{key}"), n.to_string()))
    })
}
