//! A route's `circuit_breaker` in a file: `true`, `false` or a table of settings.

use std::fmt;

use keylane::CircuitBreaker;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// `None` if the route makes no choice, and `Some(None)` if it turns the breaker off.
pub(crate) type Choice = Option<Option<CircuitBreaker>>;

pub(crate) fn serialize<S: Serializer>(choice: &Choice, to: S) -> Result<S::Ok, S::Error> {
    match choice {
        Some(Some(breaker)) => breaker.serialize(to),
        _ => to.serialize_bool(false),
    }
}

/// Reads a choice.
pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Choice, D::Error> {
    from.deserialize_any(SwitchOrTable).map(Some)
}

struct SwitchOrTable;

impl<'de> de::Visitor<'de> for SwitchOrTable {
    type Value = Option<CircuitBreaker>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("true, false, or a table such as { keys = 50 }")
    }

    fn visit_bool<E: de::Error>(self, on: bool) -> Result<Self::Value, E> {
        Ok(on.then(CircuitBreaker::default))
    }

    /// Values from environment variables are text.
    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
        let on = text.parse().map_err(|_| E::invalid_value(de::Unexpected::Str(text), &self))?;
        self.visit_bool(on)
    }

    fn visit_map<A: de::MapAccess<'de>>(self, table: A) -> Result<Self::Value, A::Error> {
        CircuitBreaker::deserialize(de::value::MapAccessDeserializer::new(table)).map(Some)
    }
}
