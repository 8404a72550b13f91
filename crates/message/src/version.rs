//! The version of an event, which its media type carries.

/// The version in a media type such as `application/json; version=2`. Without one, it is 1.
pub fn version_of(content_type: &str) -> u32 {
    let mut parameters = content_type.split(';').skip(1);
    let version = parameters.find_map(|parameter| parameter.trim().strip_prefix("version=")?.parse().ok());
    version.unwrap_or(1).max(1)
}

/// The media type of a mapped body. It gets the version of the `stored` one unless it names its own.
pub(crate) fn of_mapped(given: &str, stored: &str) -> String {
    let names_version = given.split(';').skip(1).any(|parameter| parameter.trim().starts_with("version="));
    match version_of(stored) {
        version @ 2.. if !names_version => format!("{given}; version={version}"),
        _ => given.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mapped_body_has_the_version_of_its_event_unless_it_names_one() {
        for (given, sent) in [
            ("a/b", "a/b; version=2"),
            ("a/b; api-version=7", "a/b; api-version=7; version=2"),
            ("a/b; version=1", "a/b; version=1"),
        ] {
            assert_eq!(of_mapped(given, "application/json; version=2"), sent);
            assert_eq!(of_mapped(given, "application/json"), given);
        }
    }
}
