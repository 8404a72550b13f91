//! Settings whose values are secrets.

use serde::{Deserialize, Deserializer, de::Error};

/// A text that can be a secret. Its debug form does not contain it, and neither does the refusal of a value that is
/// no text.
#[derive(Clone)]
pub(crate) struct Hidden(pub(crate) String);

impl<'de> Deserialize<'de> for Hidden {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match toml::Value::deserialize(from)? {
            toml::Value::String(text) => Ok(Self(text)),
            other => Err(D::Error::custom(format!(
                "the value is of the type {}, but must be a text: put it in quotes",
                other.type_str()
            ))),
        }
    }
}

impl std::fmt::Debug for Hidden {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("…")
    }
}
