//! Builds messages for tests of handlers, without a broker.
//!
//! ```
//! let message = keylane_consumer::testing::message("orders").key("order-1").payload("42").build();
//! assert_eq!(message.json::<u32>().ok(), Some(42));
//! ```

use rdkafka::{
    Timestamp,
    message::{Header, OwnedHeaders, OwnedMessage},
};

use crate::message::Message;

/// Starts a message at offset 0 of partition 0. Without a payload it is a tombstone.
pub fn message(topic: impl Into<String>) -> MessageBuilder {
    MessageBuilder {
        topic: topic.into(),
        position: (0, 0),
        key: None,
        payload: None,
        headers: OwnedHeaders::new(),
    }
}

/// A message as a producer would send it.
#[must_use = "finish with .build()"]
pub struct MessageBuilder {
    topic: String,
    position: (i32, i64),
    key: Option<Vec<u8>>,
    payload: Option<Vec<u8>>,
    headers: OwnedHeaders,
}

impl MessageBuilder {
    /// Sets the key.
    pub fn key(self, key: impl Into<Vec<u8>>) -> Self {
        Self { key: Some(key.into()), ..self }
    }

    /// Sets the body.
    pub fn payload(self, payload: impl Into<Vec<u8>>) -> Self {
        Self { payload: Some(payload.into()), ..self }
    }

    /// Adds a Kafka header.
    pub fn header(self, name: &str, value: &str) -> Self {
        self.raw_header(name, value.as_bytes())
    }

    /// Adds a Kafka header whose value need not be UTF-8.
    pub fn raw_header(self, name: &str, value: &[u8]) -> Self {
        Self { headers: self.headers.insert(Header { key: name, value: Some(value) }), ..self }
    }

    /// Sets the partition and the offset.
    pub fn position(self, partition: i32, offset: i64) -> Self {
        Self { position: (partition, offset), ..self }
    }

    /// Parses the message as the consumer does, including its envelope and event id.
    pub fn build(self) -> Message {
        let Self { topic, position: (partition, offset), key, payload, headers } = self;
        let name = topic.as_str().into();
        let raw =
            OwnedMessage::new(payload, key, topic, Timestamp::NotAvailable, partition, offset, Some(headers));
        Message::read(&name, raw, 0)
    }
}
