//! The health of a consumer, and why it has ended.

use std::{fmt, sync::Arc, time::Duration};

/// The state of a consumer, for probes.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Health {
    /// False once the consumer has ended. An outage does not make it false.
    pub live: bool,
    /// Whether the consumer is connected and a member of its group. Updated every 5 s.
    pub ready: bool,
    /// What keeps messages from being handled. Updated every second.
    #[serde(flatten)]
    pub state: HealthState,
}

/// Healthy, or degraded with reasons. It is serialized like that of the outbox.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
#[serde(tag = "state", content = "reasons", rename_all = "snake_case")]
pub enum HealthState {
    /// Nothing is stalled.
    Healthy,
    /// All reasons, at least one.
    Degraded(Vec<Degradation>),
}

/// Why messages are not being handled.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
#[serde(tag = "reason", rename_all = "snake_case")]
pub enum Degradation {
    /// The consumer has ended, or is about to.
    Stopping,
    /// The consumer is not connected, or not a member of its group. After a minute, this is also logged and exported
    /// as a stall of each topic.
    NotJoined,
    /// The inbox has failed, or has had no free connection, for more than 5 s. Time in which the consumer's own slow
    /// handlers hold at least half of the pool does not count.
    #[non_exhaustive]
    InboxUnavailable {
        /// The topic.
        topic: String,
        /// The longest wait, as this member has seen it.
        #[serde(with = "humantime_serde")]
        waiting_for: Duration,
    },
    /// Another consumer has held messages in the inbox for more than 5 s. It may have crashed or be frozen.
    #[non_exhaustive]
    MessagesHeld {
        /// The topic.
        topic: String,
        /// The longest wait, as this member has seen it.
        #[serde(with = "humantime_serde")]
        waiting_for: Duration,
    },
    /// A circuit is open, or messages have waited for a handler's target for `retry.unavailable_alarm`.
    #[non_exhaustive]
    TargetAway {
        /// The topic.
        topic: String,
        /// The longest wait, as this member has seen it.
        #[serde(with = "humantime_serde")]
        waiting_for: Duration,
    },
    /// Messages have used up their retries, and cannot be sent to a dead-letter topic; or they have a version of their
    /// event that this build cannot read.
    #[non_exhaustive]
    KeysBlocked {
        /// The topic.
        topic: String,
        /// The longest wait, as this member has seen it.
        #[serde(with = "humantime_serde")]
        waiting_for: Duration,
    },
    /// One message has kept a partition's offset from advancing for `retry.unavailable_alarm`.
    #[non_exhaustive]
    PartitionStalled {
        /// The topic.
        topic: String,
        /// The longest wait, as this member has seen it.
        #[serde(with = "humantime_serde")]
        waiting_for: Duration,
    },
    /// Waiting messages fill a partition up to `max_ahead` or `queue_bytes`, and none has finished for 30 s. The
    /// partition is not read, so its other keys are blocked too.
    #[non_exhaustive]
    PartitionFull {
        /// The topic.
        topic: String,
        /// The longest wait, as this member has seen it.
        #[serde(with = "humantime_serde")]
        waiting_for: Duration,
    },
    /// The consumer lacks the Read or Describe permission on this topic. Its other topics continue.
    #[non_exhaustive]
    TopicUnauthorized {
        /// The topic.
        topic: String,
        /// The time since this member was first denied.
        #[serde(with = "humantime_serde")]
        waiting_for: Duration,
    },
    /// The consumer lacks the Read or Describe permission on its group. This is reported for each of its topics.
    #[non_exhaustive]
    GroupUnauthorized {
        /// The topic.
        topic: String,
        /// The time since this member was first denied.
        #[serde(with = "humantime_serde")]
        waiting_for: Duration,
    },
    /// An assigned partition has had no leader, or none that this member can connect to, for more than a minute.
    #[non_exhaustive]
    LeaderUnreachable {
        /// The topic.
        topic: String,
        /// The longest wait, as this member has seen it.
        #[serde(with = "humantime_serde")]
        waiting_for: Duration,
    },
}

impl fmt::Display for Degradation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (topic, waited, text) = match self {
            Self::Stopping => return f.write_str("the consumer is stopping"),
            Self::NotJoined => return f.write_str("the consumer has not joined its group"),
            Self::InboxUnavailable { topic, waiting_for } => (topic, waiting_for, "the inbox is unavailable"),
            Self::MessagesHeld { topic, waiting_for } => {
                (topic, waiting_for, "another consumer holds messages")
            }
            Self::TargetAway { topic, waiting_for } => {
                (topic, waiting_for, "a handler's target is unavailable")
            }
            Self::KeysBlocked { topic, waiting_for } => {
                (topic, waiting_for, "failed messages block their keys")
            }
            Self::PartitionStalled { topic, waiting_for } => {
                (topic, waiting_for, "a partition does not advance")
            }
            Self::PartitionFull { topic, waiting_for } => {
                (topic, waiting_for, "a partition is full of waiting messages")
            }
            Self::TopicUnauthorized { topic, waiting_for } => {
                (topic, waiting_for, "the consumer lacks the Read permission on a topic")
            }
            Self::GroupUnauthorized { topic, waiting_for } => {
                (topic, waiting_for, "the consumer lacks the Read permission on its group")
            }
            Self::LeaderUnreachable { topic, waiting_for } => {
                (topic, waiting_for, "the leader of a partition is unreachable")
            }
        };
        write!(f, "{text} (topic {topic}, for {} s)", waited.as_secs())
    }
}

/// The kinds of [`Degradation`] that concern a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Stall {
    Inbox,
    Held,
    Target,
    Blocked,
    Partition,
    Full,
    TopicDenied,
    GroupDenied,
    Leader,
    NotJoined,
}

impl Stall {
    pub(crate) const ALL: [Self; 10] = [
        Self::Inbox,
        Self::Held,
        Self::Target,
        Self::Blocked,
        Self::Partition,
        Self::Full,
        Self::TopicDenied,
        Self::GroupDenied,
        Self::Leader,
        Self::NotJoined,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Inbox => "inbox_unavailable",
            Self::Held => "messages_held",
            Self::Target => "target_away",
            Self::Blocked => "keys_blocked",
            Self::Partition => "partition_stalled",
            Self::Full => "partition_full",
            Self::TopicDenied => "topic_unauthorized",
            Self::GroupDenied => "group_unauthorized",
            Self::Leader => "leader_unreachable",
            Self::NotJoined => "not_joined",
        }
    }

    pub(crate) fn reason(self, topic: &str, waited: Duration) -> Degradation {
        let (topic, waiting_for) = (topic.to_owned(), Duration::from_secs(waited.as_secs()));
        match self {
            Self::Inbox => Degradation::InboxUnavailable { topic, waiting_for },
            Self::Held => Degradation::MessagesHeld { topic, waiting_for },
            Self::Target => Degradation::TargetAway { topic, waiting_for },
            Self::Blocked => Degradation::KeysBlocked { topic, waiting_for },
            Self::Partition => Degradation::PartitionStalled { topic, waiting_for },
            Self::Full => Degradation::PartitionFull { topic, waiting_for },
            Self::TopicDenied => Degradation::TopicUnauthorized { topic, waiting_for },
            Self::GroupDenied => Degradation::GroupUnauthorized { topic, waiting_for },
            Self::Leader => Degradation::LeaderUnreachable { topic, waiting_for },
            Self::NotJoined => Degradation::NotJoined,
        }
    }
}

/// Reads the health of a consumer without owning it. It stays usable after the consumer has ended.
#[derive(Clone)]
pub struct HealthHandle(pub(crate) Arc<dyn Fn() -> Health + Send + Sync>);

impl fmt::Debug for HealthHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("HealthHandle").field(&self.health()).finish()
    }
}

impl HealthHandle {
    /// The current health.
    pub fn health(&self) -> Health {
        (self.0)()
    }
}

/// Why a consumer has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Finished {
    /// It was shut down or dropped.
    Shutdown,
    /// It met an error from which it cannot safely recover. Uncommitted messages are redelivered to the group.
    #[non_exhaustive]
    Failed {
        /// The cause.
        error: String,
    },
}

impl Finished {
    pub(crate) fn unexpectedly() -> Self {
        Self::Failed { error: "the consumer panicked, or its runtime was shut down".to_owned() }
    }
}
