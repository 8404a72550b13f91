//! A handover skips a fallback that could outlast it, and a discard that of its record. No success is repeated for that.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use keylane::{
    BatchHandler, BatchResults, Config, Delivery, Failure, FallbackHandler, HandlerError, Outbox,
    Registration, ScheduleOptions,
    admin::{Repair, Repairable},
    memory::MemoryPool,
};
use tokio::time::sleep;

use crate::ledger::{Placed, placed};

const CALL: Duration = Duration::from_secs(35);

/// Refuses the second event.
#[derive(Clone, Default)]
struct Export(Arc<Mutex<Vec<String>>>);

impl BatchHandler for Export {
    type Event = Placed;

    async fn handle(&self, events: Vec<Placed>, _: &[&Delivery]) -> BatchResults {
        let numbers = Vec::from_iter(events.iter().map(|event| event.number));
        self.0.lock().unwrap().push(format!("{numbers:?}"));
        sleep(CALL).await;
        let result = |number| if number == 2 { Err(HandlerError::permanent("refused")) } else { Ok(()) };
        numbers.into_iter().map(result).collect()
    }
}

impl FallbackHandler for Export {
    type Event = Placed;

    async fn handle(&self, event: Placed, failure: &Failure) -> Result<(), HandlerError> {
        self.0.lock().unwrap().push(format!("fallback of {} after {}", event.number, failure.attempts));
        Ok(())
    }
}

async fn calls_across_a_restart(stops: bool) -> Vec<String> {
    let (pool, export, mut config) = (MemoryPool::new(), Export::default(), Config::default());
    config.delivery.handler_timeout = Duration::from_secs(40);
    config.cluster.graceful_shutdown_timeout = Duration::from_secs(45);
    for (events, runs_for) in [(3, CALL / 2), (0, CALL * 3)] {
        let handler = Registration::batch("export", 3, export.clone()).stop_on_first_failure(stops);
        let handlers = [handler, Registration::fallback("export", export.clone())];
        let outbox =
            Outbox::builder(pool.clone()).config(config.clone()).handlers(handlers).build().await.unwrap();
        let events = Vec::from_iter((1..=events).map(|number| placed("order", number)));
        outbox.transaction(async |tx| outbox.schedule_all(tx, &events).await).await.unwrap();
        let running = outbox.start().await.unwrap();
        sleep(runs_for).await;
        assert!(running.shutdown().await.graceful);
    }
    export.0.lock().unwrap().clone()
}

#[tokio::test(start_paused = true)]
async fn later_successes_of_the_batch_are_kept() {
    assert_eq!(calls_across_a_restart(false).await, ["[1, 2, 3]", "[2]", "fallback of 2 after 1"]);
}

#[tokio::test(start_paused = true)]
async fn a_key_that_stops_at_a_failure_keeps_its_order() {
    assert_eq!(calls_across_a_restart(true).await, ["[1, 2, 3]", "[2]", "fallback of 2 after 1", "[3]"]);
}

#[tokio::test(start_paused = true)]
async fn a_record_that_is_discarded_during_its_call_repeats_no_other() {
    let export = Export::default();
    let handler = Registration::batch("export", 3, export.clone())
        .stop_on_first_failure(false)
        .timeout(Duration::from_secs(40));
    let handlers = [handler, Registration::fallback("export", export.clone())];
    let outbox = Outbox::builder(MemoryPool::new()).handlers(handlers).build().await.unwrap();
    let events = [1, 2, 3].map(|number| placed("order", number));
    // A pending record cannot be discarded.
    let delayed = || ScheduleOptions::default().after(Duration::from_secs(1));
    outbox.transaction(async |tx| outbox.schedule_all_with(tx, &events, delayed()).await).await.unwrap();
    let running = outbox.start().await.unwrap();
    sleep(CALL / 2).await;
    outbox.admin().repair(&[2], &[Repairable::Scheduled], &Repair::Discard).await.unwrap();
    sleep(CALL * 3).await;
    running.shutdown().await;
    assert_eq!(*export.0.lock().unwrap(), ["[1, 2, 3]"]);
}
