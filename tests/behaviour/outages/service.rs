//! A service with the default settings and the default breaker, on the paused clock.

use std::{ops::Range, time::Duration};

use keylane::{
    CircuitBreaker, Config, HandlerError, Mode, Outbox, Registration, Running, Signal,
    admin::{Admin, Status},
    memory::Memory,
};
use tokio::time::sleep;

use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Placed, Step, placed},
};

pub(super) const MODES: [Mode; 2] = [Mode::Partitioned, Mode::Claimed];

/// Replicas of a service with one handler behind the default breaker.
pub(super) struct Service {
    pub(super) stage: Paused,
    pub(super) replicas: Vec<(Outbox<Memory>, Running)>,
}

impl Service {
    pub(super) async fn start(mode: Mode, replicas: usize, handlers: impl Fn() -> Vec<Registration>) -> Self {
        let mut service = Self { stage: Paused::new(), replicas: Vec::new() };
        service.stage.config = Config::default();
        service.stage.config.mode = mode;
        for _ in 0..replicas {
            service.join(handlers()).await;
        }
        // Until the partitions are shared.
        sleep(s(if replicas > 1 { 30 } else { 1 })).await;
        service
    }

    pub(super) async fn join(&mut self, handlers: Vec<Registration>) {
        let builder = self.stage.builder().circuit_breaker(CircuitBreaker::default());
        let outbox = builder.handlers(handlers).build().await.unwrap();
        let running = outbox.start().await.unwrap();
        self.replicas.push((outbox, running));
    }

    /// Replaces the oldest replica.
    pub(super) async fn deploy(&mut self, handlers: Vec<Registration>) {
        self.replicas.remove(0).1.shutdown().await;
        self.join(handlers).await;
    }

    pub(super) fn admin(&self) -> Admin {
        self.replicas[0].0.admin()
    }

    pub(super) async fn schedule(&self, events: &[Placed]) {
        self.stage.schedule(&self.replicas[0].0, events).await;
    }

    /// Schedules events of new keys at this interval.
    pub(super) async fn trickle(&self, count: u32, interval: Duration) {
        for number in 0..count {
            self.schedule(&[placed(&format!("order-{number}"), 1)]).await;
            sleep(interval).await;
        }
    }

    pub(super) async fn failed(&self) -> u64 {
        self.admin().counts().await.unwrap().of(Status::Failed)
    }

    pub(super) fn signals(&self, is: impl Fn(&Signal) -> bool) -> usize {
        self.stage.signals.count(is)
    }

    /// Waits out the outage, and checks that it has failed no record and cost none more than one attempt.
    pub(super) async fn assert_unharmed(&self, ledger: &Ledger, records: usize) {
        sleep(s(90)).await;
        assert_eq!(self.failed().await, 0);
        let done = ledger.steps(Step::Done);
        assert_eq!(done.len(), records);
        assert!(done.iter().all(|call| call.delivery.attempt <= 2), "{done:?}");
    }
}

/// A handler whose target is down during these seconds after its first call.
pub(super) fn down(ledger: &Ledger, during: Range<u64>, error: fn() -> HandlerError) -> Registration {
    let calls = ledger.clone();
    ledger.handler("mailer", move |_, _| {
        let passed = calls.all()[0].at.elapsed().as_secs();
        if during.contains(&passed) { Err(error()) } else { Ok(()) }
    })
}

pub(super) fn status_500() -> HandlerError {
    HandlerError::new("status 500")
}

/// A handler that fails for the keys that `dealt` makes.
pub(super) fn refuses_the_dealt(ledger: &Ledger) -> Registration {
    ledger.handler("mailer", |event, _| if event.key.starts_with("key") { Err(status_500()) } else { Ok(()) })
}
