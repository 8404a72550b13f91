//! Durations in settings: one module per key, so that an error names the path of the key.

use std::{fmt, time::Duration};

use serde::{Deserializer, de};

/// The keys for which months are plausible. Elsewhere `5M` is more likely a typo for five minutes.
const IN_MONTHS: [&str; 3] =
    ["retention.completed_for", "retention.dedup_for", "cluster.purge_instances_after"];

macro_rules! keys {
    ($($name:ident $path:literal),* $(,)?) => {$(
        pub(crate) mod $name {
            use std::time::Duration;

            pub(crate) use humantime_serde::serialize;
            use serde::Deserializer;

            pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
                super::read($path, from)
            }
        }
    )*};
}

keys! {
    route_refresh "schedule.route_refresh",
    poll_interval "delivery.poll_interval",
    claim_lease "delivery.claim_lease",
    handler_timeout "delivery.handler_timeout",
    heartbeat_interval "cluster.heartbeat_interval",
    stale_instance_timeout "cluster.stale_instance_timeout",
    rebalance_interval "cluster.rebalance_interval",
    graceful_shutdown_timeout "cluster.graceful_shutdown_timeout",
    handover_timeout "cluster.handover_timeout",
    purge_instances_after "cluster.purge_instances_after",
    max_delay "retry.max_delay",
    max_unavailable "retry.max_unavailable",
    unavailable_alarm "retry.unavailable_alarm",
    probe_interval "circuit_breaker.probe_interval",
    max_probe_interval "circuit_breaker.max_probe_interval",
    ramp_up "circuit_breaker.ramp_up",
    fixed_delay "retry.backoff.fixed.delay",
    linear_initial "retry.backoff.linear.initial",
    linear_increment "retry.backoff.linear.increment",
    exponential_initial "retry.backoff.exponential.initial",
    completed_for "retention.completed_for",
    dedup_for "retention.dedup_for",
    purge_interval "retention.purge_interval",
    call_timeout "database.call_timeout",
    max_ready_age "monitoring.max_ready_age",
    max_unroutable_age "monitoring.max_unroutable_age",
    max_undelivered_age "monitoring.max_undelivered_age",
    sample_interval "monitoring.sample_interval",
}

pub(crate) mod delays {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer, de::Visitor};

    pub(crate) fn serialize<S: Serializer>(delays: &[Duration], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(delays.iter().map(humantime_serde::Serde::from))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Duration>, D::Error> {
        let texts = Vec::<String>::deserialize(from)?;
        texts.iter().map(|text| super::Text("retry.delays").visit_str(text)).collect()
    }
}

fn read<'de, D: Deserializer<'de>>(path: &'static str, from: D) -> Result<Duration, D::Error> {
    from.deserialize_str(Text(path))
}

struct Text(&'static str);

impl de::Visitor<'_> for Text {
    type Value = Duration;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a duration for {}, such as \"250ms\", \"5s\" or \"1m 30s\"", self.0)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Duration, E> {
        if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") && !IN_MONTHS.contains(&self.0) {
            let problem = "the unit M is ambiguous: write m for minutes, or months";
            return Err(E::custom(format_args!("{} is {text:?}, but {problem}", self.0)));
        }
        humantime_serde::deserialize(de::value::StrDeserializer::<E>::new(text))
            .map_err(|_| E::invalid_value(de::Unexpected::Str(text), &self))
    }
}
