//! Settings whose values can be secrets.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, de::Error};

/// Reads a table of strings. Unlike serde's own error, this one does not quote a value of the wrong type.
pub fn secret_table<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, String>, D::Error> {
    BTreeMap::deserialize(from).map_err(|_| {
        Error::custom("expected a table in which each value must be a text: quote every value, and names that contain dots")
    })
}
