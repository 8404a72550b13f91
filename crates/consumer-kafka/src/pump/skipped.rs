//! Logs the event types that no handler takes, so that a mistyped name or a missing handler is noticed.

use std::collections::HashSet;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::message::Message;

/// Producers choose the types, so their number and their length in characters are limited.
const MOST_TYPES: usize = 100;
const LONGEST_TYPE: usize = 200;

/// Hashes of the topics and types that were logged.
#[derive(Default)]
pub(super) struct SkippedTypes(HashSet<u64>);

impl SkippedTypes {
    pub(super) fn log(&mut self, message: &Message) {
        let (topic, partition, offset) = (message.topic(), message.partition(), message.offset());
        let hash = xxh3_64_with_seed(
            message.record_type().unwrap_or_default().as_bytes(),
            xxh3_64(topic.as_bytes()),
        );
        if self.0.len() > MOST_TYPES || !self.0.insert(hash) {
            return;
        }
        match message.record_type() {
            _ if self.0.len() > MOST_TYPES => {
                tracing::warn!(target: "keylane_consumer", limit = MOST_TYPES, "further skipped types are not logged");
            }
            Some(name) => tracing::warn!(
                target: "keylane_consumer", topic, partition, offset,
                record_type = name.chars().take(LONGEST_TYPE).collect::<String>(),
                "a message was skipped, because no handler takes its type (logged once per type)"
            ),
            None => tracing::warn!(
                target: "keylane_consumer", topic, partition, offset,
                "a message without an event type was skipped: add a handler without `types` to get it (logged once)"
            ),
        }
    }
}
