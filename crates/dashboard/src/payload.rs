//! Shows payloads and reads edited ones, without changing bytes that the operator did not touch.

use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use keylane::admin::check_payload;
use serde::{Deserialize, Serialize, de::IgnoredAny};
use sha2::{Digest, Sha256};

use crate::format;

/// The most bytes that are shown or edited.
pub(crate) const MAX_BYTES: usize = 64 * 1024;
/// Keeps the size of deeply nested JSON linear.
const MAX_INDENT: usize = 16;

/// A payload as the content of a text area.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Draft {
    text: String,
    base64: bool,
    /// Whether to store it even if it does not fit its content type.
    #[serde(default)]
    force: bool,
    /// Whether the event's other handlers get it too. `None` until the operator has chosen.
    pub(crate) all_copies: Option<bool>,
    /// The [`version`] of the differing copies that the editor has shown.
    #[serde(default)]
    pub(crate) copies_version: String,
    /// The [`version`] of the payload that the editor was opened with.
    #[serde(default)]
    version: String,
}

impl Draft {
    pub(crate) fn for_editing(payload: &[u8], content_type: &str) -> Self {
        match one_line_of_json(payload, content_type) {
            Some(json) => Self { text: indent(json), ..Self::exact(payload) },
            None => Self::exact(payload),
        }
    }

    /// Uses Base64 for anything that a browser would alter, such as a carriage return.
    fn exact(payload: &[u8]) -> Self {
        let (text, base64) = match str::from_utf8(payload) {
            Ok(text) if format::visible(text) == text => (text.to_owned(), false),
            _ => (BASE64_STANDARD.encode(payload), true),
        };
        Self { text, base64, version: version(payload), ..Self::default() }
    }

    pub(crate) fn for_reading(payload: &[u8]) -> Self {
        match str::from_utf8(payload) {
            Ok(text) if text.len() <= MAX_BYTES && serde_json::from_str::<IgnoredAny>(text).is_ok() => {
                Self { text: indent(text), ..Self::default() }
            }
            Ok(text) => {
                Self { text: text[..text.floor_char_boundary(MAX_BYTES)].to_owned(), ..Self::default() }
            }
            Err(_) => Self::exact(payload.get(..MAX_BYTES).unwrap_or(payload)),
        }
    }

    pub(crate) fn into_text(self) -> String {
        self.text
    }

    pub(crate) fn is_based_on(&self, payload: &[u8]) -> bool {
        self.version == version(payload)
    }

    /// Browsers submit every line break as CRLF.
    pub(crate) fn with_line_feeds(self) -> Self {
        Self { text: self.text.replace("\r\n", "\n"), ..self }
    }

    /// The payload that replaces `stored`. JSON that the editor has indented returns to one line.
    pub(crate) fn to_bytes(&self, stored: &[u8], content_type: &str) -> Result<Vec<u8>, String> {
        let indented = one_line_of_json(stored, content_type).map(indent);
        let bytes = if self.base64 {
            let compact: String = self.text.split_whitespace().collect();
            BASE64_STANDARD
                .decode(compact)
                .map_err(|error| format!("The payload is not valid Base64: {error}"))?
        } else if indented.as_ref() == Some(&self.text) {
            stored.to_vec()
        } else if indented.is_some() && serde_json::from_str::<IgnoredAny>(&self.text).is_ok() {
            String::from_iter(significant(&self.text).map(|(character, _)| character)).into_bytes()
        } else {
            self.text.clone().into_bytes()
        };
        check_size(&bytes)?;
        if !self.force {
            check_payload(content_type, &bytes).map_err(|error| error.to_string())?;
        }
        Ok(bytes)
    }
}

/// Tells whether a payload has changed since an editor was opened.
pub(crate) fn version(payload: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(payload))
}

pub(crate) fn check_size(payload: &[u8]) -> Result<(), String> {
    match payload.len() {
        ..=MAX_BYTES => Ok(()),
        size => {
            Err(format!("The payload has {size} bytes and the editor's limit is {MAX_BYTES}. Use the CLI."))
        }
    }
}

/// The text of a payload that the editor indents.
fn one_line_of_json<'a>(payload: &'a [u8], content_type: &str) -> Option<&'a str> {
    let text = str::from_utf8(payload).ok()?;
    let is_json = content_type.contains("json") && serde_json::from_str::<IgnoredAny>(text).is_ok();
    (is_json && !text.contains('\n') && format::visible(text) == text).then_some(text)
}

/// The characters of valid JSON without the whitespace between its tokens, each with whether it continues a string.
fn significant(json: &str) -> impl Iterator<Item = (char, bool)> {
    let (mut in_string, mut escaped) = (false, false);
    json.chars().filter_map(move |character| {
        let continues_string = in_string;
        if in_string {
            in_string = escaped || character != '"';
            escaped = !escaped && character == '\\';
        } else {
            in_string = character == '"';
        }
        (continues_string || !character.is_whitespace()).then_some((character, continues_string))
    })
}

/// Indents valid JSON. Parsing and printing it would reorder fields and round large numbers.
fn indent(json: &str) -> String {
    let (mut indented, mut depth) = (String::new(), 0_usize);
    for (character, continues_string) in significant(json) {
        if !continues_string {
            let (opened, closes) = (indented.ends_with(['{', '[']), matches!(character, '}' | ']'));
            depth = (depth + usize::from(opened)).saturating_sub(usize::from(closes));
            if opened != closes || indented.ends_with(',') {
                indented.push('\n');
                indented.push_str(&"  ".repeat(depth.min(MAX_INDENT)));
            } else if indented.ends_with(':') {
                indented.push(' ');
            }
        }
        indented.push(character);
    }
    indented
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_indented_with_its_tokens_unchanged() {
        let shown = Draft::for_reading(br#"{"z":[1.10, {}],"a":"\", [\\"}"#);
        let lines = ["{", r#"  "z": ["#, "    1.10,", "    {}", "  ],", r#"  "a": "\", [\\""#, "}"];
        assert_eq!(shown.text, lines.join("\n"));
    }

    #[test]
    fn an_unedited_payload_survives_the_browser() {
        for payload in [
            &b"\none\ntwo"[..],
            b"one\r\ntwo",
            b"\xff\x00",
            b"\x1b[0m",
            b"",
            br#"{"a": [1.10, " "]}"#,
            b"[1,\n2]",
        ] {
            let draft = Draft::for_editing(payload, "application/json");
            let submitted =
                Draft { text: format::visible(&draft.text).replace('\n', "\r\n"), force: true, ..draft };
            assert_eq!(submitted.with_line_feeds().to_bytes(payload, "application/json").unwrap(), payload);
        }
    }

    #[test]
    fn a_long_payload_is_cut_between_characters() {
        let shown = Draft::for_reading("€".repeat(MAX_BYTES).as_bytes());
        assert_eq!(shown.text, "€".repeat(MAX_BYTES / 3));
    }
}
