//! The HTTP statuses that a route retries or rejects, whatever the sink would do by default.

use std::ops::RangeInclusive;

use serde::{Deserialize, Deserializer};

/// The statuses that report a failure.
pub(crate) const FAILURES: RangeInclusive<u16> = 300..=599;

/// The statuses that `404` or `4xx` stands for.
pub(crate) fn parse(pattern: &str) -> Option<RangeInclusive<u16>> {
    let range = match pattern.strip_suffix("xx") {
        Some(class) => {
            class.parse::<u8>().ok().map(|class| u16::from(class) * 100).map(|first| first..=first + 99)
        }
        None => pattern.parse().ok().map(|status| status..=status),
    };
    range.filter(|range| FAILURES.contains(range.start()))
}

/// Reads a list such as `[404, "5xx"]`.
pub(crate) fn patterns<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a status such as 404, or a class such as \"4xx\"")]
    enum Pattern {
        Status(i64),
        Text(String),
    }
    let text = |pattern| match pattern {
        Pattern::Status(status) => status.to_string(),
        Pattern::Text(text) => text,
    };
    Ok(Vec::deserialize(from)?.into_iter().map(text).collect())
}
