//! The version of an event, which its media type carries.

/// The version in a media type such as `application/json; version=2`. Without one, it is 1.
pub fn version_of(content_type: &str) -> u32 {
    let mut parameters = content_type.split(';').skip(1);
    let version = parameters.find_map(|parameter| parameter.trim().strip_prefix("version=")?.parse().ok());
    version.unwrap_or(1).max(1)
}
