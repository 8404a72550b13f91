//! Writing a message: headers and body of an event, one pure function per form.

use std::borrow::Cow;

use base64::{Engine, prelude::BASE64_STANDARD};
use mediatype::{MediaType, names};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::Serialize;
use serde_json::value::RawValue;

use crate::{
    escape,
    event::Event,
    form::{Binding, Form},
    version::{version_of, without_version},
};

/// The headers of a message, in their order.
pub type MessageHeaders<'a> = Vec<(Cow<'a, str>, Cow<'a, str>)>;

/// The media type of a CloudEvent in structured mode.
pub(crate) const CLOUD_EVENTS_JSON: &str = "application/cloudevents+json";
/// The headers of facts that a form has no place for.
pub(crate) const TYPE: &str = "keylane-type";
pub(crate) const SEQUENCE: &str = "keylane-sequence";
/// The media type of the payload in an envelope. A message with this header is a `BaseEvent`.
pub(crate) const PAYLOAD_TYPE: &str = "keylane-payload-type";
pub(crate) const CONTENT_TYPE: &str = "content-type";
/// The extension attribute of a CloudEvent that has the version of its event, if the media type does not.
pub(crate) const VERSION: &str = "keylaneversion";

/// The ASCII characters that the HTTP binding of CloudEvents encodes. It encodes all other characters, too.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');

impl<'a> Event<'a> {
    /// The headers and the body of the event's message. The headers of the event follow the headers of the
    /// form. A header of the event that the form has, too, is left out.
    pub fn write(&self, form: Form, binding: Binding) -> (MessageHeaders<'a>, Cow<'a, [u8]>) {
        let (mut headers, body) = self.write_form(form, binding);
        self.add_own(&mut headers, binding);
        (headers, body)
    }

    /// Like [`Event::write`], without the headers of the event.
    pub(crate) fn write_form(&self, form: Form, binding: Binding) -> (MessageHeaders<'a>, Cow<'a, [u8]>) {
        let payload = Cow::Borrowed(self.payload);
        let (mut headers, body) = match form {
            Form::CloudEvents if binding == Binding::Aws => self.structured(binding),
            Form::CloudEvents => (self.attributes(binding), payload),
            Form::CloudEventsJson => self.structured(binding),
            Form::BaseEvent => self.envelope(),
            Form::Debezium => (self.debezium(), payload),
            Form::Plain if self.needs_label(binding) => {
                (vec![(CONTENT_TYPE.into(), Cow::Borrowed(self.content_type))], payload)
            }
            Form::Plain => (Vec::new(), payload),
        };
        for (_, value) in &mut headers {
            *value = escape::value(std::mem::take(value), binding);
        }
        (headers, body)
    }

    /// Whether a plain message gets a `content-type`. Without its version, a reader would take the payload for one of the first,
    /// and the Kafka consumer would not dare to upcast it.
    fn needs_label(&self, binding: Binding) -> bool {
        let has_own = self.headers.keys().any(|name| name.eq_ignore_ascii_case(CONTENT_TYPE));
        version_of(self.content_type) != Some(1) || (binding == Binding::Kafka && !has_own)
    }

    /// The media type of a CloudEvent's data, and its attribute [`VERSION`]. A webhook's receiver may parse the data only if
    /// the media type has no such parameter, as the JavaScript SDK does.
    fn data_type(&self, binding: Binding) -> (Cow<'a, str>, Option<String>) {
        let apart = || without_version(self.content_type).zip(version_of(self.content_type));
        match (binding == Binding::Http).then(apart).flatten() {
            Some((media_type, version)) => (media_type.into(), Some(version.to_string())),
            None => (self.content_type.into(), None),
        }
    }

    /// Adds the headers of the event.
    pub(crate) fn add_own(&self, headers: &mut MessageHeaders<'a>, binding: Binding) {
        let of_form = headers.len();
        for (name, value) in self.headers {
            if !has(&headers[..of_form], name) {
                headers.push((escape::name(name.into(), binding), escape::value(value.into(), binding)));
            }
        }
    }

    fn attributes(&self, binding: Binding) -> MessageHeaders<'a> {
        let (names, encoded) = match binding {
            Binding::Kafka | Binding::RocketMq | Binding::Aws => (&KAFKA, false),
            Binding::Http | Binding::Nats => (&HTTP, true),
            Binding::Amqp => (&AMQP, false),
        };
        let text = |value: &'a str| match encoded {
            false => Cow::Borrowed(value),
            true => Cow::from(utf8_percent_encode(value, ENCODED)),
        };
        let id = match &self.id {
            Cow::Borrowed(id) => text(id),
            Cow::Owned(id) if !encoded => Cow::Owned(id.clone()),
            Cow::Owned(id) => Cow::Owned(utf8_percent_encode(id, ENCODED).to_string()),
        };
        let mut headers = Vec::with_capacity(9 + self.headers.len());
        headers.push((names.specversion.into(), "1.0".into()));
        headers.push((names.id.into(), id));
        headers.push((names.source.into(), text(self.source)));
        headers.push((names.r#type.into(), text(self.record_type)));
        if binding == Binding::RocketMq && self.key.contains(char::is_control) {
            // RocketMQ rejects control characters in a property. Readers decode an attribute with the prefix of HTTP.
            headers.push((HTTP.partitionkey.into(), utf8_percent_encode(self.key, ENCODED).into()));
        } else {
            headers.push((names.partitionkey.into(), text(self.key)));
        }
        headers.extend(self.sequence.map(|number| (names.sequence.into(), sequence(number))));
        let (data_type, version) = self.data_type(binding);
        headers.push((CONTENT_TYPE.into(), data_type));
        headers.extend(version.map(|version| (format!("ce-{VERSION}").into(), version.into())));
        for (name, own) in [(names.traceparent, "traceparent"), (names.tracestate, "tracestate")] {
            headers.extend(self.headers.get(own).map(|value| (name.into(), text(value))));
        }
        headers
    }

    fn structured(&self, binding: Binding) -> (MessageHeaders<'a>, Cow<'a, [u8]>) {
        let (data, data_base64) = self.json_or_base64();
        let (datacontenttype, keylaneversion) = self.data_type(binding);
        let body = Structured {
            specversion: "1.0",
            id: &self.id,
            source: self.source,
            r#type: self.record_type,
            partitionkey: self.key,
            sequence: self.sequence.map(sequence),
            datacontenttype,
            keylaneversion,
            traceparent: self.headers.get("traceparent"),
            tracestate: self.headers.get("tracestate"),
            data,
            data_base64,
        };
        let headers = vec![(CONTENT_TYPE.into(), CLOUD_EVENTS_JSON.into())];
        (headers, json(&body))
    }

    fn envelope(&self) -> (MessageHeaders<'a>, Cow<'a, [u8]>) {
        let (payload, payload_base64) = self.json_or_base64();
        let body = Envelope {
            message_id: &self.id,
            event_id: &self.id,
            trace_id: self.trace_id(),
            biz_key: self.key,
            payload,
            payload_base64,
        };
        let mut headers: MessageHeaders<'a> = vec![
            (CONTENT_TYPE.into(), "application/json".into()),
            (TYPE.into(), Cow::Borrowed(self.record_type)),
            (PAYLOAD_TYPE.into(), Cow::Borrowed(self.content_type)),
        ];
        headers.extend(self.sequence.map(|number| (SEQUENCE.into(), sequence(number))));
        headers.extend(self.trace_id().map(|id| ("traceId".into(), id.into())));
        (headers, json(&body))
    }

    fn debezium(&self) -> MessageHeaders<'a> {
        let mut headers: MessageHeaders<'a> = vec![
            ("id".into(), self.id.clone()),
            ("eventType".into(), Cow::Borrowed(self.record_type)),
            (CONTENT_TYPE.into(), Cow::Borrowed(self.content_type)),
        ];
        headers.extend(self.sequence.map(|number| (SEQUENCE.into(), sequence(number))));
        headers
    }

    /// The payload unchanged if it is JSON, otherwise encoded.
    fn json_or_base64(&self) -> (Option<&'a RawValue>, Option<String>) {
        let payload: &'a [u8] = self.payload;
        let raw = is_json(self.content_type).then(|| serde_json::from_slice::<&RawValue>(payload).ok());
        match raw.flatten() {
            Some(raw) => (Some(raw), None),
            None => (None, Some(BASE64_STANDARD.encode(payload))),
        }
    }
}

/// Whether a media type is one of JSON.
pub fn is_json(content_type: &str) -> bool {
    let essence = MediaType::parse(content_type.split(';').next().unwrap_or_default().trim());
    essence.is_ok_and(|media| media.suffix.unwrap_or(media.subty) == names::JSON)
}

/// Adds a header unless a header of this name exists.
pub(crate) fn add<'a>(headers: &mut MessageHeaders<'a>, name: Cow<'a, str>, value: Cow<'a, str>) {
    if !has(headers, &name) {
        headers.push((name, value));
    }
}

/// Whether a header exists that readers take for the same one. Case does not matter, and an attribute of a
/// CloudEvent has the names of all protocols.
fn has(headers: &[(Cow<'_, str>, Cow<'_, str>)], name: &str) -> bool {
    let alike = |there: &str| {
        let attributes = attribute(there).zip(attribute(name));
        there.eq_ignore_ascii_case(name) || attributes.is_some_and(|(a, b)| a.eq_ignore_ascii_case(b))
    };
    headers.iter().any(|(there, _)| alike(there))
}

fn attribute(name: &str) -> Option<&str> {
    ["ce_", "ce-", "cloudEvents_"].into_iter().find_map(|prefix| {
        let (start, attribute) = name.split_at_checked(prefix.len())?;
        start.eq_ignore_ascii_case(prefix).then_some(attribute)
    })
}

/// `sequence` compares as text, as the extension of CloudEvents requires.
fn sequence<'a>(number: i64) -> Cow<'a, str> {
    Cow::Owned(format!("{number:020}"))
}

/// Writes texts and JSON that was parsed before, so that this cannot fail.
fn json<'a>(body: &impl Serialize) -> Cow<'a, [u8]> {
    Cow::Owned(serde_json::to_vec(body).unwrap_or_default())
}

struct Names {
    specversion: &'static str,
    id: &'static str,
    source: &'static str,
    r#type: &'static str,
    partitionkey: &'static str,
    sequence: &'static str,
    traceparent: &'static str,
    tracestate: &'static str,
}

const KAFKA: Names = Names {
    specversion: "ce_specversion",
    id: "ce_id",
    source: "ce_source",
    r#type: "ce_type",
    partitionkey: "ce_partitionkey",
    sequence: "ce_sequence",
    traceparent: "ce_traceparent",
    tracestate: "ce_tracestate",
};

const AMQP: Names = Names {
    specversion: "cloudEvents_specversion",
    id: "cloudEvents_id",
    source: "cloudEvents_source",
    r#type: "cloudEvents_type",
    partitionkey: "cloudEvents_partitionkey",
    sequence: "cloudEvents_sequence",
    traceparent: "cloudEvents_traceparent",
    tracestate: "cloudEvents_tracestate",
};

const HTTP: Names = Names {
    specversion: "ce-specversion",
    id: "ce-id",
    source: "ce-source",
    r#type: "ce-type",
    partitionkey: "ce-partitionkey",
    sequence: "ce-sequence",
    traceparent: "ce-traceparent",
    tracestate: "ce-tracestate",
};

#[derive(Serialize)]
struct Structured<'a> {
    specversion: &'a str,
    id: &'a str,
    source: &'a str,
    r#type: &'a str,
    partitionkey: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    sequence: Option<Cow<'a, str>>,
    datacontenttype: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keylaneversion: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    traceparent: Option<&'a String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tracestate: Option<&'a String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data_base64: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Envelope<'a> {
    message_id: &'a str,
    event_id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    trace_id: Option<&'a str>,
    biz_key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
}
