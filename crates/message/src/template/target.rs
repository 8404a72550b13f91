//! Record data in subjects and topics: it is encoded so that it stays in the part where the template puts it.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::{Piece, Template};
use crate::{event::Event, form::Binding};

/// Whitespace, wildcards, the prefix of system subjects, and what a server escapes when it quotes a subject.
const TOKENS: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'*').add(b'>').add(b'$').add(b'"').add(b'\\');
const TOKEN: &AsciiSet = &TOKENS.add(b'.');
/// The separator of the tag, and the prefix of retry and dead-letter topics.
const TOPIC: &AsciiSet = &AsciiSet::EMPTY.add(b':').add(b'%');
/// The separators in ARNs and queue URLs.
const NAME: &AsciiSet = &TOPIC.add(b'/').add(b'?').add(b'#');

impl Template {
    /// The text for an event, as a target of this protocol.
    pub(crate) fn target<'a>(&'a self, event: &Event<'a>, binding: Binding) -> Cow<'a, str> {
        match binding {
            Binding::Http => self.url(event),
            Binding::Nats if self.fixed().is_none() => self.subject(event).into(),
            Binding::RocketMq if self.fixed().is_none() => self.topic_and_tag(event).into(),
            Binding::Aws if self.fixed().is_none() => self.resource(event).into(),
            _ => self.text(event),
        }
    }

    fn subject(&self, event: &Event<'_>) -> String {
        let mut subject = String::new();
        for piece in &self.0 {
            match (piece, &*piece.text(event)) {
                (Piece::Text(_), text) => subject.push_str(text),
                (_, "") => subject.push('_'),
                (Piece::Type, value) => subject.extend(utf8_percent_encode(value, TOKENS)),
                (_, value) => subject.extend(utf8_percent_encode(value, TOKEN)),
            }
        }
        subject
    }

    fn resource(&self, event: &Event<'_>) -> String {
        let mut resource = String::new();
        for piece in &self.0 {
            match piece {
                Piece::Text(text) => resource.push_str(text),
                _ => resource.extend(utf8_percent_encode(&piece.text(event), NAME)),
            }
        }
        resource
    }

    fn topic_and_tag(&self, event: &Event<'_>) -> String {
        let mut target = String::new();
        for piece in &self.0 {
            if matches!(piece, Piece::Text(_)) || target.contains(':') {
                target.push_str(&piece.text(event));
            } else {
                target.extend(utf8_percent_encode(&piece.text(event), TOPIC));
            }
        }
        target
    }
}
