//! Record data in URLs: it is percent-encoded so that it stays within the component where the template puts it.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const WITH_DOTS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'~');
const COMPONENT: &AsciiSet = &WITH_DOTS.remove(b'.');
const AUTHORITY: &AsciiSet = &COMPONENT.remove(b':').remove(b'[').remove(b']');

/// What follows a placeholder in its template.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    End,
    /// One of `/`, `?` and `#`.
    Delimiter,
    Other,
}

/// Appends the value of a placeholder.
pub(crate) fn push_value(url: &mut String, value: &str, next: Next) {
    let encoded = match url.split_once("://").map(|(_, rest)| rest) {
        // `https://{header.url}` is a whole URL but for its scheme.
        Some("") if next == Next::End => return url.push_str(value),
        Some("") => AUTHORITY,
        // Dots after the start of a host would let the value choose another domain.
        Some(host) if !host.contains(['/', '?', '#']) && !host.ends_with('.') => WITH_DOTS,
        // The sink rejects these if they make up a path segment.
        _ if matches!(value, "." | "..") => WITH_DOTS,
        // Servers drop an empty segment as they drop `.`. The sink could not tell it from the template's own `//`.
        Some(rest) if value.is_empty() && next != Next::Other && ends_in_blank_segment(rest) => {
            return url.push_str("%2E");
        }
        _ => COMPONENT,
    };
    url.extend(utf8_percent_encode(value, encoded));
}

fn ends_in_blank_segment(url: &str) -> bool {
    !url.contains(['?', '#']) && matches!(url.rsplit_once('/'), Some((_, "" | ".")))
}
