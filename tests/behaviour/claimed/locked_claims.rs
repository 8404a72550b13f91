//! A locked claim cannot be renewed. Its expiry cancels the call that has its record, and no other call of its batch.

use std::{
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use keylane::{
    BatchHandler, BatchResults, Config, Delivery, Failure, FallbackHandler, HandlerError, Mode, Outbox,
    Registration, TransactionalHandler,
    handler::TransactionalBatchHandler,
    inner::conditions::{Conditions, Passage, RowFault, Written},
    memory::{Memory, MemoryConnection, MemoryPool},
};
use tokio::time::{Instant, sleep};

use crate::ledger::{Placed, placed};

const LEASE: Duration = Duration::from_secs(12);

/// Fails a batch of two records, and has one of them locked. Later calls last for a whole lease.
#[derive(Clone, Debug, Default)]
struct Job {
    locked_index: usize,
    is_batch_slow: bool,
    locked: Arc<OnceLock<i64>>,
    steps: Arc<Mutex<Vec<String>>>,
}

impl Job {
    async fn call(&self, deliveries: &[&Delivery]) -> Result<(), HandlerError> {
        if deliveries.len() == 2 {
            self.locked.get_or_init(|| deliveries[self.locked_index].id);
            if !self.is_batch_slow {
                return Err(HandlerError::permanent("refused"));
            }
        }
        let numbers = Vec::from_iter(deliveries.iter().map(|delivery| delivery.id));
        self.steps.lock().unwrap().push(format!("began {numbers:?}"));
        sleep(LEASE).await;
        self.steps.lock().unwrap().push(format!("ended {numbers:?}"));
        Ok(())
    }

    async fn steps_of(&self, events: u32, handlers: impl IntoIterator<Item = Registration>) -> Vec<String> {
        let mut config = Config::default();
        (config.mode, config.delivery.claim_lease, config.database.call_timeout) =
            (Mode::Claimed, LEASE, LEASE / 6);
        let builder = Outbox::builder(MemoryPool::new().under(Arc::new(self.clone())));
        let outbox = builder.config(config).handlers(handlers).build().await.unwrap();
        let events = Vec::from_iter((1..=events).map(|number| placed("job", number)));
        outbox.transaction(async |tx| outbox.schedule_all(tx, &events).await).await.unwrap();
        let running = outbox.start().await.unwrap();
        sleep(6 * LEASE).await;
        running.shutdown().await;
        self.steps.lock().unwrap().clone()
    }
}

impl Conditions for Job {
    fn meet(&self, _: &'static str) -> Passage {
        Passage::default()
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wrote(&self, _: Vec<Written>) {}

    fn row_fault(&self, id: i64) -> Option<RowFault> {
        (self.locked.get() == Some(&id)).then_some(RowFault::Locked)
    }
}

impl TransactionalBatchHandler<Memory> for Job {
    type Event = Placed;

    async fn handle(
        &self,
        _: Vec<Placed>,
        _: &mut MemoryConnection,
        deliveries: &[&Delivery],
    ) -> Result<(), HandlerError> {
        self.call(deliveries).await
    }
}

/// Its first call fails, which splits the shared transaction.
impl TransactionalHandler<Memory> for Job {
    type Event = Placed;

    async fn handle(
        &self,
        _: Placed,
        _: &mut MemoryConnection,
        delivery: &Delivery,
    ) -> Result<(), HandlerError> {
        if self.locked.set(delivery.id + self.locked_index as i64).is_ok() {
            return Err(HandlerError::new("busy"));
        }
        self.call(&[delivery]).await
    }
}

impl BatchHandler for Job {
    type Event = Placed;

    async fn handle(&self, _: Vec<Placed>, deliveries: &[&Delivery]) -> BatchResults {
        let first = self.call(deliveries).await;
        std::iter::once(first).chain(deliveries[1..].iter().map(|_| Ok(()))).collect()
    }
}

impl FallbackHandler for Job {
    type Event = Placed;

    async fn handle(&self, _: Placed, failure: &Failure) -> Result<(), HandlerError> {
        self.call(&[&failure.delivery]).await
    }
}

async fn in_transactions(job: Job) -> Vec<String> {
    job.steps_of(2, [Registration::transactional_mixed_batch::<Memory, _>("job", 2, job.clone())]).await
}

async fn with_fallback(job: Job) -> Vec<String> {
    job.steps_of(
        2,
        [Registration::mixed_batch("job", 2, job.clone()), Registration::fallback("job", job.clone())],
    )
    .await
}

fn locking(locked_index: usize) -> Job {
    Job { locked_index, ..Job::default() }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_without_the_locked_record_continues() {
    assert_eq!(in_transactions(locking(1)).await, ["began [1]", "ended [1]"]);
}

#[tokio::test(start_paused = true)]
async fn a_shared_transaction_without_the_locked_record_continues() {
    let job = locking(3);
    let handler = Registration::transactional::<Memory, _>("job", job.clone()).shared_transaction(4);
    let steps = job.steps_of(4, [handler]).await;
    assert_eq!(steps, ["began [1]", "ended [1]", "began [2]", "ended [2]", "began [3]", "ended [3]"]);
}

#[tokio::test(start_paused = true)]
async fn the_fallback_of_another_record_continues() {
    assert_eq!(with_fallback(locking(1)).await, ["began [1]", "ended [1]"]);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_fallback_keeps_the_other_results_of_its_batch() {
    assert_eq!(with_fallback(locking(0)).await, ["began [1]"]);
}

#[tokio::test(start_paused = true)]
async fn a_call_with_the_locked_record_is_cancelled() {
    assert_eq!(in_transactions(locking(0)).await, ["began [1]", "began [2]", "ended [2]"]);
    let slow = || Job { is_batch_slow: true, ..locking(0) };
    for steps in [in_transactions(slow()).await, with_fallback(slow()).await] {
        assert_eq!(steps, ["began [1, 2]", "began [2]", "ended [2]"]);
    }
}
