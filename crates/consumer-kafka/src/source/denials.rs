//! The permissions that the brokers deny. The client reports most denials only once, and never reports a grant.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use rdkafka::{
    Statistics,
    consumer::Consumer,
    error::{KafkaError, RDKafkaErrorCode as Code},
    types::RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED as TOPIC_DENIED,
};
use tokio::time::Instant;

use super::{Client, Place, lock};

const TIMEOUT: Duration = Duration::from_secs(1);
/// Statistics do not end a denial that is younger than this: they may predate it, or fall between two attempts to join.
const RECENT: Duration = Duration::from_secs(5);

/// What the consumer may not access.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Resource {
    Group,
    /// Without Describe, no partition of it is assigned.
    Topic(Arc<str>),
    /// With Describe but without Read, it is assigned and its fetches fail.
    Partition(Place),
}

struct Denial {
    since: Instant,
    reported_at: Instant,
    /// A revoked partition is remembered, because the client does not repeat the error if it is assigned again.
    is_revoked: bool,
}

#[derive(Default)]
pub(crate) struct Denials(Mutex<HashMap<Resource, Denial>>);

impl Denials {
    /// The current denials, each with its duration.
    pub(crate) fn current(&self) -> Vec<(Resource, Duration)> {
        let denials = lock(&self.0);
        let current = denials.iter().filter(|(_, denial)| !denial.is_revoked);
        current.map(|(resource, denial)| (resource.clone(), denial.since.elapsed())).collect()
    }

    pub(super) fn client_failed(&self, error: &KafkaError, reason: &str) {
        // rdkafka passes the topic on only within librdkafka's text.
        let topic =
            reason.strip_prefix("Subscribed topic not available: ").and_then(|rest| rest.split(':').next());
        match (error.rdkafka_error_code(), topic) {
            (Some(Code::GroupAuthorizationFailed), _) => self.deny(Resource::Group),
            (Some(Code::TopicAuthorizationFailed), Some(topic)) => self.deny(Resource::Topic(topic.into())),
            _ => {}
        }
    }

    pub(super) fn fetch_failed(&self, place: &Place, error: &KafkaError) {
        if error.rdkafka_error_code() == Some(Code::TopicAuthorizationFailed) {
            self.deny(Resource::Partition(place.clone()));
        }
    }

    fn deny(&self, resource: Resource) {
        let now = Instant::now();
        let new = Denial { since: now, reported_at: now, is_revoked: false };
        lock(&self.0).entry(resource).or_insert(new).reported_at = now;
    }

    /// Ends the denials of the group and of partitions once the statistics show access.
    pub(super) fn review(&self, statistics: &Statistics) {
        lock(&self.0).retain(|resource, denial| match resource {
            _ if denial.reported_at.elapsed() < RECENT => true,
            // A denied join is reported at each attempt, but a denied search for the coordinator only once.
            Resource::Group => statistics.cgrp.as_ref().is_none_or(|group| group.state != "up"),
            Resource::Topic(_) => true,
            Resource::Partition((topic, partition)) => {
                let found = statistics.topics.get(&**topic).and_then(|topic| topic.partitions.get(partition));
                denial.is_revoked = found.is_none_or(|found| !found.desired);
                // A denied fetch resets the end offset, and a successful one sets it even if it brings no message.
                found.is_none_or(|found| found.hi_offset < 0)
            }
        });
    }

    /// Asks the brokers about denied topics. Statistics would show their grant only to a member that gets a partition.
    pub(crate) fn refresh(&self, client: &Client) {
        for (resource, _) in self.current() {
            let Resource::Topic(topic) = &resource else { continue };
            let Ok(metadata) = client.fetch_metadata(Some(topic), TIMEOUT) else { return };
            if metadata.topics().iter().any(|topic| topic.error() != Some(TOPIC_DENIED)) {
                lock(&self.0).remove(&resource);
            }
        }
    }
}
