//! A pause takes effect before the next call, even if the run of that call has begun.

use std::time::Duration;

use keylane::{
    BatchHandler, BatchResults, Delivery, Failure, FallbackHandler, HandlerError, Outbox, Registration,
    ScheduleOptions, memory::MemoryPool,
};
use tokio::time::sleep;

use crate::ledger::{Ledger, Placed, Step, placed};

const FALLBACK: Duration = Duration::from_secs(20);

struct Export(Ledger);

impl BatchHandler for Export {
    type Event = Placed;

    async fn handle(&self, events: Vec<Placed>, deliveries: &[&Delivery]) -> BatchResults {
        for (event, delivery) in events.iter().zip(deliveries) {
            self.0.push(Step::Done, event, delivery);
        }
        events.iter().map(|_| Ok(())).collect()
    }
}

impl FallbackHandler for Export {
    type Event = Placed;

    async fn handle(&self, event: Placed, failure: &Failure) -> Result<(), HandlerError> {
        self.0.push(Step::Failed, &event, &failure.delivery);
        sleep(FALLBACK).await;
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_not_called_if_its_handler_was_paused_during_the_fallback_of_an_expired_record() {
    for pauses in [true, false] {
        let ledger = Ledger::default();
        let handlers = [
            Registration::mixed_batch("export", 10, Export(ledger.clone())),
            Registration::fallback("export", Export(ledger.clone())),
        ];
        let outbox = Outbox::builder(MemoryPool::new()).handlers(handlers).build().await.unwrap();
        let expiring = ScheduleOptions::default().expires_after(Duration::from_secs(1));
        let both = outbox.transaction(async |tx| {
            outbox.schedule(tx, &placed("fresh", 1)).await?;
            outbox.schedule_with(tx, &placed("expired", 1), expiring).await
        });
        both.await.unwrap();
        sleep(Duration::from_secs(2)).await;
        let running = outbox.start().await.unwrap();
        ledger.until(Step::Failed, Some("expired"), 1).await;
        if pauses {
            outbox.admin().pause_handler("export").await.unwrap();
        }
        sleep(FALLBACK + Duration::from_secs(1)).await;
        assert_eq!(ledger.done_of("fresh").len(), usize::from(!pauses));
        outbox.admin().resume_handler("export").await.unwrap();
        ledger.until_done(1).await;
        running.shutdown().await;
        assert_eq!((ledger.steps(Step::Done).len(), ledger.steps(Step::Failed).len()), (1, 1));
    }
}
