//! The values that handlers receive, built without an outbox.

use std::time::Duration;

use uuid::Uuid;

use crate::{
    handler::{Failure, HandlerError},
    model::{
        instance::Generation,
        record::{Delivery, DestinationCell, OutboxEvent, Record},
    },
    partition::Partition,
    schedule::{RawEvent, ScheduleError},
};

/// A first attempt with a new event id. Key, handler and record type are `"test"`; assign the fields that
/// matter to your test.
pub fn delivery() -> Delivery {
    Delivery {
        id: 1,
        event_id: Uuid::now_v7(),
        key: "test".into(),
        tenant: None,
        handler: "test".into(),
        record_type: "test".into(),
        content_type: "application/json".into(),
        partition: Partition::of("test"),
        generation: Generation(1),
        attempt: 1,
        headers: Default::default(),
        age: Duration::ZERO,
        expires_in: None,
        defect: None,
        destination: DestinationCell::of_test(),
        failing_since: Default::default(),
    }
}

/// The first attempt to deliver this event, with its key, partition, record type and encoded payload.
pub fn record<E: OutboxEvent>(event: &E) -> Result<Record, ScheduleError> {
    let RawEvent { record_type, key, content_type, payload } = RawEvent::encode(event)?;
    let partition = Partition::of(&key);
    Ok(Record {
        delivery: Delivery { key: key.into(), record_type, content_type, partition, ..delivery() },
        payload,
    })
}

/// What a fallback handler receives if `delivery` was the last attempt and ended with `error`.
pub fn failure(delivery: Delivery, error: &HandlerError) -> Failure {
    Failure {
        attempts: delivery.attempt,
        error: error.to_string(),
        chain: error.chain(),
        class: error.fault().class.map(str::to_owned),
        kind: error.kind(),
        retries_exhausted: !error.fault().permanent,
        since_scheduled: delivery.age,
        last_attempt_took: Duration::ZERO,
        delivery,
    }
}
