//! Whether the partition leaders respond at the addresses that they advertise. Any bootstrap server can describe a
//! topic, but only its leaders accept messages.

use std::{collections::BTreeMap, thread, time::Duration};

use rdkafka::{
    consumer::{BaseConsumer, Consumer},
    error::KafkaError,
    metadata::Metadata,
};
use tokio::time::Instant;

use crate::{
    config::KafkaConfig,
    probe::{ProbeError, reader},
    session::Events,
};

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A broker that leads a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaderState {
    /// The address that the broker advertises, as `host:port`.
    pub address: String,
    /// Whether it has responded there.
    pub is_reachable: bool,
}

/// One of the partitions that a broker leads.
struct Partition {
    topic: String,
    id: i32,
}

impl KafkaConfig {
    /// Contacts each broker that leads a partition of these topics, or of any visible topic if `names` is empty. Unknown
    /// topics are skipped. Permission to write to a topic is sufficient.
    ///
    /// The bootstrap servers have `within` to respond, and then the leaders have it together.
    ///
    /// # Errors
    /// [`ProbeError`] if no bootstrap server responds in time, or if the brokers refuse the client.
    pub async fn leaders(&self, names: &[String], within: Duration) -> Result<Vec<LeaderState>, ProbeError> {
        let (config, tokens, names) = (self.client(true), self.tokens.clone(), names.to_vec());
        self.probe(move || contact(&reader(&config, tokens)?, &names, within)).await
    }
}

fn contact(
    reader: &BaseConsumer<Events>,
    names: &[String],
    within: Duration,
) -> Result<Vec<LeaderState>, KafkaError> {
    // One request for all topics: after the first response, the client prefers the advertised addresses.
    let partitions = by_leader(&reader.fetch_metadata(None, within)?, names);
    // Side by side, so that one unreachable leader does not use up the time of the others.
    Ok(thread::scope(|scope| {
        let mut contacts = Vec::new();
        for (address, partition) in partitions {
            let ask = move || responds(reader, &partition, within);
            contacts.push((address, thread::Builder::new().spawn_scoped(scope, ask)));
        }
        let mut leaders = Vec::new();
        for (address, contact) in contacts {
            let is_reachable = contact.is_ok_and(|contact| contact.join().unwrap_or(false));
            leaders.push(LeaderState { address, is_reachable });
        }
        leaders
    }))
}

fn by_leader(metadata: &Metadata, names: &[String]) -> BTreeMap<String, Partition> {
    let mut partitions = BTreeMap::new();
    for topic in metadata.topics() {
        if !names.is_empty() && !names.iter().any(|name| name == topic.name()) {
            continue;
        }
        for partition in topic.partitions() {
            if let Some(leader) = metadata.brokers().iter().find(|broker| broker.id() == partition.leader()) {
                partitions
                    .entry(format!("{}:{}", leader.host(), leader.port()))
                    .or_insert_with(|| Partition { topic: topic.name().to_owned(), id: partition.id() });
            }
        }
    }
    partitions
}

/// Asks for the partition's offsets, because that request goes to the leader and changes nothing. It is repeated, since
/// it can fail while the client replaces its bootstrap connection.
fn responds(reader: &BaseConsumer<Events>, partition: &Partition, within: Duration) -> bool {
    let began = Instant::now();
    while began.elapsed() < within {
        let limit = (within / 4).min(within.saturating_sub(began.elapsed()));
        let Err(error) = reader.fetch_watermarks(&partition.topic, partition.id, limit) else { return true };
        // A refusal is a response too. Brokers' codes are positive, and the client's own are negative.
        if error.rdkafka_error_code().is_some_and(|code| code as i32 > 0) {
            return true;
        }
        // Polling also lets the client renew its token.
        let paused = Instant::now();
        while paused.elapsed() < RETRY_PAUSE {
            reader.poll(RETRY_PAUSE);
        }
    }
    false
}
