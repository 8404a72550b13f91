//! The kinds of target, and how a route names one.

use keylane_message::RouteConfig;

/// Each kind has one sink, which is one handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Kafka,
    Webhook,
    Nats,
    RabbitMq,
    RocketMq,
    Sqs,
    Sns,
}

impl Kind {
    pub(super) const ALL: [Self; 7] =
        [Self::Kafka, Self::Webhook, Self::Nats, Self::RabbitMq, Self::RocketMq, Self::Sqs, Self::Sns];

    /// The name of its table in `[relay]`, and its prefix if it has one.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Kafka => "kafka",
            Self::Webhook => "webhook",
            Self::Nats => "nats",
            Self::RabbitMq => "rabbitmq",
            Self::RocketMq => "rocketmq",
            Self::Sqs => "sqs",
            Self::Sns => "sns",
        }
    }

    pub(super) fn handler(self, base: &str) -> String {
        if self == Self::Kafka { base.to_owned() } else { format!("{base}-{}", self.name()) }
    }

    /// The error for a kind that was not compiled in.
    pub(super) fn missing(self) -> String {
        let feature = match self {
            Self::Kafka => "kafka".to_owned(),
            Self::Sqs | Self::Sns => "relay-aws".to_owned(),
            other => format!("relay-{}", other.name()),
        };
        format!("this binary lacks {}: install it with --features {feature}", self.name())
    }

    /// The kind that a target names, and the target as its sink takes it: a URL, a bare topic, or `nats:orders`.
    pub(super) fn split(target: &str) -> (Self, &str) {
        if target.starts_with("https://") || target.starts_with("http://") {
            return (Self::Webhook, target);
        }
        let prefixed = |kind: Self| Some((kind, target.strip_prefix(kind.name())?.strip_prefix(':')?));
        Self::ALL
            .into_iter()
            .filter(|kind| kind.has_prefix())
            .find_map(prefixed)
            .unwrap_or((Self::Kafka, target))
    }

    pub(super) fn of(route: &RouteConfig) -> Self {
        Self::split(&route.to).0
    }

    pub(super) fn has_prefix(self) -> bool {
        !matches!(self, Self::Kafka | Self::Webhook)
    }
}
