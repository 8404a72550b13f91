//! Durations in the settings of sinks.

use std::time::Duration;

use serde::{Deserialize, Deserializer, de::Error};

/// Reads a duration such as `5s`.
pub fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(from)?;
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err(Error::custom(format!(
            "the unit M in {text:?} is ambiguous: write m for minutes, or months"
        )));
    }
    let invalid =
        |_| Error::custom(format!("{text:?} is not a duration: write it as in \"2s\" or \"500ms\""));
    humantime::parse_duration(&text).map_err(invalid)
}

/// Like [`duration`], for an optional setting.
pub fn optional_duration<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    #[derive(Deserialize)]
    struct Text(#[serde(deserialize_with = "duration")] Duration);
    Ok(Option::deserialize(from)?.map(|Text(duration)| duration))
}
