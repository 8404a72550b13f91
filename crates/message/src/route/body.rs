//! The mapping of a record's payload, and the version that the result declares.

use std::{borrow::Cow, error::Error};

use keylane::{HandlerError, OutboxEvent, Record, RecordTypes};

use super::{Message, Route};
use crate::{
    event::Event,
    form::Binding,
    routes::NoMessage,
    version::{version_of, with_version, without_version},
};

type BoxError = Box<dyn Error + Send + Sync>;
type Mapping = dyn Fn(&Record) -> Result<Vec<u8>, NoMessage> + Send + Sync;

/// The version of the event that a [mapped body](Route::body) declares. Consumers upcast by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BodyVersion {
    /// That of the stored payload, for a function that keeps its format, such as one that drops a field.
    Stored,
    /// This one, from 1, for a function that always produces the same format.
    Fixed(u32),
    /// The media type is sent as given, for receivers that refuse parameters, such as those of JSON:API. Keylane's consumers
    /// read it as version 1.
    None,
}

pub(super) struct Body {
    content_type: String,
    version: BodyVersion,
    /// The only record type that the function can decode, if it takes an event.
    record_type: Option<&'static str>,
    map: Box<Mapping>,
}

/// The result of [`Route::body`].
pub(crate) struct Mapped {
    content_type: String,
    payload: Vec<u8>,
}

impl Route {
    /// Sends the result of this function, which has the given media type, in place of the payload. The function gets the event
    /// after its upcast, so the message has the version of `E`.
    ///
    /// The route takes the records of `E`, and `build` refuses it if it names other types. A record that cannot be decoded
    /// waits for another build. An error of the function fails the record permanently, and its text is logged. A dead letter has
    /// the stored payload.
    ///
    /// ```
    /// use keylane_message::Route;
    ///
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct OrderPlaced { id: i64, margin: i64 }
    /// # impl keylane::OutboxEvent for OrderPlaced {
    /// #     const RECORD_TYPE: &'static str = "order.placed";
    /// #     fn key(&self) -> std::borrow::Cow<'_, str> { self.id.to_string().into() }
    /// # }
    ///
    /// let route = Route::to("orders").event_body("application/json", |order: OrderPlaced| {
    ///     Ok(serde_json::to_vec(&serde_json::json!({ "id": order.id }))?)
    /// });
    /// assert!(route.takes("order.placed") && !route.takes("order.refunded"));
    /// ```
    pub fn event_body<E: OutboxEvent>(
        mut self,
        content_type: impl Into<String>,
        map: impl Fn(E) -> Result<Vec<u8>, Box<dyn Error + Send + Sync>> + Send + Sync + 'static,
    ) -> Self {
        if self.record_types.patterns().is_none() {
            self.record_types = RecordTypes::event::<E>();
        }
        let version = if E::VERSION > 1 { BodyVersion::Fixed(E::VERSION) } else { BodyVersion::None };
        let map = Box::new(move |record: &Record| {
            let event = record.decode().map_err(|error| NoMessage::Undecodable(error.to_string()))?;
            map(event).map_err(failure)
        });
        let (content_type, record_type) = (content_type.into(), Some(E::RECORD_TYPE));
        Self { body: Some(Body { content_type, version, record_type, map }), ..self }
    }

    /// Like [`Route::event_body`], for a function of the stored record. Only you know which `version` its result has: a wrong
    /// one makes consumers upcast twice, or not at all.
    ///
    /// ```
    /// use keylane_message::{BodyVersion, Route};
    ///
    /// let route = Route::to("orders").body("application/json", BodyVersion::Stored, |record| {
    ///     let order: serde_json::Value = serde_json::from_slice(&record.payload)?;
    ///     Ok(serde_json::to_vec(&serde_json::json!({ "id": order["id"] }))?)
    /// });
    /// ```
    pub fn body(
        self,
        content_type: impl Into<String>,
        version: BodyVersion,
        map: impl Fn(&Record) -> Result<Vec<u8>, Box<dyn Error + Send + Sync>> + Send + Sync + 'static,
    ) -> Self {
        let map = Box::new(move |record: &Record| map(record).map_err(failure));
        Self {
            body: Some(Body { content_type: content_type.into(), version, record_type: None, map }),
            ..self
        }
    }

    /// Why the mapping of this route cannot work.
    pub(crate) fn body_problem(&self) -> Option<String> {
        let Body { content_type, version, record_type, .. } = self.body.as_ref()?;
        let other_type = |own: &'static str| {
            let other = self.record_types.patterns()?.iter().find(|pattern| *pattern != own)?;
            Some(format!(
                "takes {other}, but its event_body decodes only {own}: give each type a route of its own"
            ))
        };
        let names_version = without_version(content_type).is_some();
        if *version == BodyVersion::Fixed(0) {
            Some("has BodyVersion::Fixed(0), but versions begin with 1".to_owned())
        } else if names_version && (*version != BodyVersion::None || record_type.is_some()) {
            Some(format!(
                "has a version in the media type {content_type:?} of its body: remove it, or use `body` with BodyVersion::None"
            ))
        } else {
            record_type.and_then(other_type)
        }
    }

    /// The result of [`Route::body`]. `None` if the payload is sent as stored.
    pub(crate) fn mapped(&self, record: &Record) -> Result<Option<Mapped>, NoMessage> {
        let Some(Body { content_type, version, map, .. }) = &self.body else { return Ok(None) };
        let stored = &record.delivery.content_type;
        let unreadable =
            || NoMessage::Undecodable(format!("the version in {stored:?} is not a whole number from 1"));
        let version = match *version {
            BodyVersion::Stored => {
                Some(version_of(stored).ok_or_else(unreadable)?).filter(|version| *version > 1)
            }
            BodyVersion::Fixed(version) => Some(version),
            BodyVersion::None => None,
        };
        let content_type =
            version.map_or_else(|| content_type.clone(), |version| with_version(content_type, version));
        Ok(Some(Mapped { content_type, payload: map(record)? }))
    }

    /// What [`Route::message`] sends if the function of [`Route::body`] fails.
    pub(super) fn empty_body(&self) -> Option<Mapped> {
        self.body.as_ref().map(|body| Mapped { content_type: body.content_type.clone(), payload: Vec::new() })
    }

    pub(crate) fn message_with<'a>(
        &'a self,
        record: &'a Record,
        mapped: Option<&'a Mapped>,
        source: &'a str,
        binding: Binding,
    ) -> Message<'a> {
        let mut event = Event::of(record, source);
        if let Some(Mapped { content_type, payload }) = mapped {
            (event.content_type, event.payload) = (content_type, payload);
        }
        let mut message = self.build(record, &event, binding, &self.target, None);
        // Sinks label a plain message with the stored media type unless it has one.
        if mapped.is_some() && !message.tombstone {
            crate::write::add(
                &mut message.headers,
                crate::write::CONTENT_TYPE.into(),
                event.content_type.into(),
            );
        }
        message
    }
}

/// The function may have decoded the record itself.
fn failure(error: BoxError) -> NoMessage {
    let error = HandlerError::new(error);
    match error.fault().undecodable {
        true => NoMessage::Undecodable(error.to_string()),
        false => NoMessage::Body(error.to_string()),
    }
}

impl Message<'_> {
    pub(super) fn into_owned(self) -> Message<'static> {
        let owned = |text: Cow<'_, str>| Cow::Owned(text.into_owned());
        Message {
            target: owned(self.target),
            key: owned(self.key),
            headers: self.headers.into_iter().map(|(name, value)| (owned(name), owned(value))).collect(),
            body: Cow::Owned(self.body.into_owned()),
            tombstone: self.tombstone,
        }
    }
}
