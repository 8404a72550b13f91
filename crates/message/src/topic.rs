//! Names of Kafka topics.

/// Whether Kafka accepts this as the name of a topic: 1 to 249 ASCII letters, digits, `.`, `_` and `-`.
pub fn is_topic_name(name: &str) -> bool {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    (1..=249).contains(&name.len()) && name.bytes().all(is_legal) && !matches!(name, "." | "..")
}
