//! A shop that charges and ships orders: with default settings, on the paused clock.

use std::{
    marker::PhantomData,
    sync::{Arc, Mutex},
};

use keylane::{
    Delivery, GenericHandler, Handler, HandlerError, Outbox, OutboxBuilder, OutboxEvent, Record, RecordTypes,
    Registration, Running,
    memory::{Memory, MemoryPool},
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::guarantees::leases::s;

macro_rules! events {
    ($($name:ident $record_type:literal $key:literal;)*) => {$(
        #[derive(Serialize, Deserialize, OutboxEvent)]
        #[outbox(record_type = $record_type, key = $key)]
        pub(super) struct $name {
            pub(super) id: u32,
        }
    )*};
}

events! {
    Placed "order.placed" "order-{id}";
    Packed "order.packed" "order-{id}";
    Refunded "order.refunded" "order-{id}";
    Joined "user.joined" "user-{id}";
}

/// The calls that have succeeded, as `charge order-1`. Charges take a second, and that of order 0 is refused.
#[derive(Clone, Default)]
pub(super) struct Shop(Arc<Mutex<Vec<String>>>);

struct Typed<E>(Shop, PhantomData<fn() -> E>);

impl<E: OutboxEvent> Handler for Typed<E> {
    type Event = E;

    async fn handle(&self, _: E, delivery: &Delivery) -> Result<(), HandlerError> {
        self.0.call(delivery).await
    }
}

impl GenericHandler for Shop {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        self.call(&record.delivery).await
    }
}

impl Shop {
    pub(super) fn on<E: OutboxEvent>(&self, id: &str) -> Registration {
        Registration::typed(id, Typed::<E>(self.clone(), PhantomData))
    }

    pub(super) fn on_types(&self, id: &str, types: &[&str]) -> Registration {
        Registration::generic(id, RecordTypes::types(types.iter().copied()), self.clone())
    }

    pub(super) fn charge_and_ship(&self) -> Vec<Registration> {
        vec![self.on::<Placed>("charge"), self.on::<Packed>("ship")]
    }

    async fn call(&self, delivery: &Delivery) -> Result<(), HandlerError> {
        if delivery.handler == "charge" {
            sleep(s(1)).await;
            if delivery.key == "order-0" {
                return Err(HandlerError::permanent("refused"));
            }
        }
        self.0.lock().unwrap().push(format!("{} {}", delivery.handler, delivery.key));
        Ok(())
    }

    pub(super) fn handlers_of(&self, key: &str) -> Vec<String> {
        let calls = self.0.lock().unwrap();
        calls.iter().filter_map(|call| Some(call.strip_suffix(key)?.strip_suffix(' ')?.to_owned())).collect()
    }

    pub(super) fn calls_of(&self, handler: &str) -> usize {
        self.0.lock().unwrap().iter().filter(|call| call.split(' ').next() == Some(handler)).count()
    }
}

pub(super) async fn start(builder: OutboxBuilder<Memory>) -> (Outbox<Memory>, Running) {
    let outbox = builder.build().await.unwrap();
    let running = outbox.start().await.unwrap();
    sleep(s(1)).await;
    (outbox, running)
}

pub(super) fn builder(handlers: Vec<Registration>) -> OutboxBuilder<Memory> {
    Outbox::builder(MemoryPool::new()).handlers(handlers)
}

pub(super) async fn schedule<E: OutboxEvent>(outbox: &Outbox<Memory>, events: impl IntoIterator<Item = E>) {
    let events = Vec::from_iter(events);
    outbox.transaction(async |tx| outbox.schedule_all(tx, &events).await).await.unwrap();
}

pub(super) async fn place_and_pack(outbox: &Outbox<Memory>, orders: std::ops::Range<u32>) {
    schedule(outbox, orders.clone().map(|id| Placed { id })).await;
    schedule(outbox, orders.map(|id| Packed { id })).await;
}
