//! A settle with refused outcomes is written in many parts. A lock must cost it one timeout, not one per part.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use keylane::{
    BatchHandler, BatchResults, Config, Delivery, HandlerError, Mode, Outbox, Registration,
    admin::Lane,
    inner::conditions::{Conditions, Passage, RowFault, Written},
    memory::MemoryPool,
};
use tokio::time::{Instant, sleep};

use crate::ledger::{Placed, placed};

/// Of three records, the first is sound, the second is refused, and the third fails and meets the lock.
#[derive(Debug, Default)]
struct Faults {
    locks_lanes: bool,
    settles: AtomicUsize,
    probes: AtomicUsize,
    completed: AtomicUsize,
}

impl Faults {
    /// The first tries meet a refusal before they reach the lock.
    fn is_split(&self) -> bool {
        self.settles.load(Relaxed) > 4
    }
}

impl Conditions for Faults {
    fn meet(&self, call: &'static str) -> Passage {
        self.settles.fetch_add(usize::from(call.starts_with("settle")), Relaxed);
        self.probes.fetch_add(usize::from(call == "find locks"), Relaxed);
        Passage::default()
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wrote(&self, written: Vec<Written>) {
        let completed = written.iter().filter(|row| matches!(row, Written::Changed { status: None, .. }));
        self.completed.fetch_add(completed.count(), Relaxed);
    }

    fn row_fault(&self, id: i64) -> Option<RowFault> {
        match id % 3 {
            2 => Some(RowFault::Refused),
            0 if !self.locks_lanes && self.is_split() => Some(RowFault::Locked),
            _ => None,
        }
    }

    fn is_lane_locked(&self, _: &Lane) -> bool {
        self.locks_lanes && self.is_split()
    }
}

struct Mailer;

impl BatchHandler for Mailer {
    type Event = Placed;

    async fn handle(&self, _: Vec<Placed>, deliveries: &[&Delivery]) -> BatchResults {
        let send = |id| if id % 3 == 0 { Err(HandlerError::new("busy")) } else { Ok(()) };
        deliveries.iter().map(|delivery| send(delivery.id)).collect()
    }
}

async fn completed_after_one_timeout(mode: Mode, locks_lanes: bool) -> usize {
    let mut config = Config::default();
    config.mode = mode;
    let faults = Arc::new(Faults { locks_lanes, ..Faults::default() });
    let builder = Outbox::builder(MemoryPool::new().under(Arc::<Faults>::clone(&faults))).config(config);
    let outbox = builder.handler(Registration::mixed_batch("mailer", 90, Mailer)).build().await.unwrap();
    let running = outbox.start().await.unwrap();
    sleep(Duration::from_secs(10)).await;
    let events = Vec::from_iter((1..=90).map(|number| placed(&format!("order-{number}"), 1)));
    outbox.transaction(async |tx| outbox.schedule_all(tx, &events).await).await.unwrap();
    sleep(Duration::from_millis(1_900)).await;
    let completed = faults.completed.load(Relaxed);
    assert!(faults.probes.load(Relaxed) < 15, "a probe per part: {faults:?}");
    running.shutdown().await;
    completed
}

#[tokio::test(start_paused = true)]
async fn one_timeout_finds_a_lock_on_the_lanes_for_all_parts() {
    assert_eq!(completed_after_one_timeout(Mode::Partitioned, true).await, 30);
}

#[tokio::test(start_paused = true)]
async fn one_timeout_finds_the_locked_rows_of_all_parts() {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        assert_eq!(completed_after_one_timeout(mode, false).await, 30, "{mode:?}");
    }
}
