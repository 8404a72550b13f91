//! The version of an event, which its media type carries.

use std::num::NonZeroU32;

use mediatype::{MediaType, Name, WriteParams};

const PARAMETER: Name<'_> = Name::new_unchecked("version");

/// The version in a media type such as `application/json; version=2`. Without one, it is 1. `None` if it is unreadable.
pub fn version_of(content_type: &str) -> Option<u32> {
    // Most media types have no version, and those need not be well-formed.
    let name = PARAMETER.as_str().as_bytes();
    if !content_type.as_bytes().windows(name.len()).any(|word| word.eq_ignore_ascii_case(name)) {
        return Some(1);
    }
    let media_type = MediaType::parse(content_type.trim()).ok()?;
    let mut versions = media_type.params.iter().filter(|(name, _)| *name == PARAMETER);
    match (versions.next(), versions.next()) {
        (None, _) => Some(1),
        (Some((_, value)), None) => value.unquoted_str().parse().ok().map(NonZeroU32::get),
        _ => None,
    }
}

/// The media type without its version. `None` if it names none.
pub(crate) fn without_version(content_type: &str) -> Option<String> {
    let mut media_type = MediaType::parse(content_type.trim()).ok()?;
    let parameters = media_type.params.len();
    media_type.remove_params(PARAMETER);
    (media_type.params.len() < parameters).then(|| media_type.to_string())
}

pub(crate) fn with_version(content_type: &str, version: impl std::fmt::Display) -> String {
    format!("{content_type}; {PARAMETER}={version}")
}
