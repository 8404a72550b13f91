//! Checks a payload before it replaces another.

use serde::de::IgnoredAny;

#[cfg(not(feature = "cbor"))]
use self::unchecked as cbor;
#[cfg(not(feature = "message-pack"))]
use self::unchecked as message_pack;
#[cfg(not(feature = "protobuf"))]
use self::unchecked as protobuf;

/// Why a payload does not fit its content type. The text names positions, never the content.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("the payload is {0}")]
pub struct PayloadError(String);

crate::support::report::debug_as_display!(PayloadError);

/// Checks that a payload is not empty, and is well-formed if its content type is JSON or text. CBOR, MessagePack and
/// Protocol Buffers are checked if their features are enabled. Whether a handler can decode it is not known here.
///
/// ```
/// use keylane::admin::check_payload;
///
/// assert!(check_payload("application/json", br#"{"id": 2}"#).is_ok());
/// assert!(check_payload("application/json", br#"{"id": 2,}"#).is_err());
/// ```
pub fn check_payload(content_type: &str, payload: &[u8]) -> Result<(), PayloadError> {
    if payload.is_empty() {
        return Err(PayloadError("empty".to_owned()));
    }
    let content_type = content_type.to_ascii_lowercase();
    let (media_type, parameters) = content_type.split_once(';').unwrap_or((&content_type, ""));
    let is_utf8 = !parameters.contains("charset") || parameters.contains("utf-8");
    let problem = match media_type.trim().rsplit(['/', '+', '.', '-']).next().unwrap_or_default() {
        "json" => json(payload).err().map(|problem| format!("JSON: {problem}")),
        "cbor" => (!cbor::is_valid(payload)).then(|| "CBOR".to_owned()),
        "msgpack" => (!message_pack::is_valid(payload)).then(|| "MessagePack".to_owned()),
        "protobuf" => (!protobuf::is_valid(payload)).then(|| "Protocol Buffers".to_owned()),
        _ if media_type.starts_with("text/") && is_utf8 => {
            str::from_utf8(payload).err().map(|error| format!("UTF-8: {error}"))
        }
        _ => None,
    };
    problem.map_or(Ok(()), |problem| Err(PayloadError(format!("not valid {problem}"))))
}

/// The parser does not check the encoding of the strings that it skips.
fn json(payload: &[u8]) -> Result<IgnoredAny, String> {
    let text = str::from_utf8(payload).map_err(|error| format!("{error} (save it as UTF-8)"))?;
    if text.starts_with('\u{feff}') {
        return Err("it begins with a byte order mark".to_owned());
    }
    serde_json::from_str(text).map_err(|error| error.to_string())
}

#[cfg(feature = "cbor")]
mod cbor {
    pub(super) fn is_valid(mut payload: &[u8]) -> bool {
        ciborium::from_reader::<ciborium::Value, _>(&mut payload).is_ok() && payload.is_empty()
    }
}

#[cfg(feature = "message-pack")]
mod message_pack {
    pub(super) fn is_valid(mut payload: &[u8]) -> bool {
        rmp_serde::from_read::<_, serde::de::IgnoredAny>(&mut payload).is_ok() && payload.is_empty()
    }
}

#[cfg(feature = "protobuf")]
mod protobuf {
    /// A message without fields skips all that it finds, which checks the wire format.
    pub(super) fn is_valid(payload: &[u8]) -> bool {
        <() as prost::Message>::decode(payload).is_ok()
    }
}

#[cfg(not(all(feature = "cbor", feature = "message-pack", feature = "protobuf")))]
mod unchecked {
    pub(super) fn is_valid(_: &[u8]) -> bool {
        true
    }
}
