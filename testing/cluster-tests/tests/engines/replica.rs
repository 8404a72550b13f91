//! The handlers of one replica, which write their calls to the journal.

use std::{
    marker::PhantomData,
    sync::{Arc, Mutex},
    time::Duration,
};

use keylane::{Delivery, Handler, HandlerError, Observer, Signal, TransactionalHandler};
use keylane_checker::{CallKind, Called, End, Journal, OpenCall};
use keylane_cluster_tests::{event::Step, journal};
use keylane_testkit::outbox::target::{Connection, SqlTarget};

/// Long enough for a fault to find calls in flight.
const WORK: Duration = Duration::from_millis(60);

#[derive(Clone)]
pub(crate) struct Replica {
    pub(crate) journal: Arc<Journal>,
    pub(crate) instance: Arc<Mutex<String>>,
    pub(crate) claimed: bool,
}

impl Replica {
    fn begin(&self, kind: CallKind, delivery: &Delivery) -> OpenCall<'_> {
        // The checker expects a generation per partition, but a claim's token is per record.
        let generation = if self.claimed { 1 } else { delivery.generation.0 };
        let called = Called { generation, ..journal::called(delivery) };
        self.journal.begin(self.instance.lock().unwrap().clone(), kind, vec![called]).unwrap()
    }
}

impl Observer for Replica {
    fn on(&self, signal: &Signal) {
        if let Signal::Joined { instance } = signal {
            *self.instance.lock().unwrap() = instance.to_string();
        }
    }
}

impl Handler for Replica {
    type Event = Step;

    async fn handle(&self, _: Step, delivery: &Delivery) -> Result<(), HandlerError> {
        let call = self.begin(CallKind::Single, delivery);
        tokio::time::sleep(WORK).await;
        Ok(call.end(&[End::Ok])?)
    }
}

/// Inserts an effect. No constraint forbids a second one.
pub(crate) struct Writer<T> {
    pub(crate) replica: Replica,
    pub(crate) prefix: String,
    pub(crate) target: PhantomData<T>,
}

impl<T: SqlTarget> TransactionalHandler<T::Db> for Writer<T> {
    type Event = Step;

    async fn handle(
        &self,
        event: Step,
        tx: &mut Connection<T>,
        delivery: &Delivery,
    ) -> Result<(), HandlerError> {
        let call = self.replica.begin(CallKind::Transactional, delivery);
        tokio::time::sleep(WORK).await;
        T::execute(tx, format!("INSERT INTO {}effect (step) VALUES ({})", self.prefix, event.step)).await?;
        Ok(call.end(&[End::Ok])?)
    }
}
