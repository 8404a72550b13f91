//! The choices of a route that depend on a record's content: filters, and the mapping of its payload.

use std::{borrow::Cow, error::Error};

use keylane::Record;

use super::{Message, Route};
use crate::{event::Event, form::Binding};

pub(super) enum Condition {
    Header(String, String),
    By(Box<dyn Fn(&Record) -> bool + Send + Sync>),
}

type Mapping = dyn Fn(&Record) -> Result<Vec<u8>, Box<dyn Error + Send + Sync>> + Send + Sync;

pub(super) struct Body {
    content_type: String,
    map: Box<Mapping>,
}

/// The result of [`Route::body`].
pub(crate) struct Mapped {
    content_type: String,
    payload: Vec<u8>,
}

impl Route {
    /// Takes only the records for which this returns true. All conditions of a route must hold.
    ///
    /// Other records try the later routes. If none takes them, they complete without being sent.
    ///
    /// ```
    /// use keylane_message::Route;
    ///
    /// let small = Route::to("orders").events(["order.*"]).when(|record| record.payload.len() < 1000);
    /// ```
    pub fn when(mut self, condition: impl Fn(&Record) -> bool + Send + Sync + 'static) -> Self {
        self.conditions.push(Condition::By(Box::new(condition)));
        self
    }

    /// Like [`Route::when`], for records that were scheduled with exactly this header.
    pub fn when_header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.conditions.push(Condition::Header(name.into(), value.into()));
        self
    }

    /// Sends the result of this function, which has the given media type, in place of the payload. The message has the event's
    /// version, unless the media type names one, as in `application/json; version=1`.
    ///
    /// An error fails the record permanently, and its text is logged. A dead letter has the stored payload.
    ///
    /// ```
    /// use keylane_message::Route;
    ///
    /// let route = Route::to("orders").body("application/json", |record| {
    ///     let order: serde_json::Value = serde_json::from_slice(&record.payload)?;
    ///     Ok(serde_json::to_vec(&serde_json::json!({ "id": order["id"] }))?)
    /// });
    /// ```
    pub fn body(
        mut self,
        content_type: impl Into<String>,
        map: impl Fn(&Record) -> Result<Vec<u8>, Box<dyn Error + Send + Sync>> + Send + Sync + 'static,
    ) -> Self {
        self.body = Some(Body { content_type: content_type.into(), map: Box::new(map) });
        self
    }

    /// Whether the route takes this record's type, and its conditions hold.
    pub fn accepts(&self, record: &Record) -> bool {
        let holds = |condition: &Condition| match condition {
            Condition::Header(name, value) => record.delivery.headers.get(name) == Some(value),
            Condition::By(holds) => holds(record),
        };
        self.takes(&record.delivery.record_type) && self.conditions.iter().all(holds)
    }

    /// Whether this route's conditions hold for every record for which those of `other` do.
    pub(super) fn is_no_stricter_than(&self, other: &Self) -> bool {
        let is_same = |pair: (&Condition, &Condition)| matches!(pair, (Condition::Header(a, b), Condition::Header(c, d)) if (a, b) == (c, d));
        self.conditions.iter().all(|own| other.conditions.iter().any(|theirs| is_same((own, theirs))))
    }

    /// The result of [`Route::body`]. `None` if the payload is sent as stored.
    pub(crate) fn mapped(&self, record: &Record) -> Result<Option<Mapped>, String> {
        let Some(body) = &self.body else { return Ok(None) };
        let payload = (body.map)(record).map_err(|error| error.to_string())?;
        let content_type = crate::version::of_mapped(&body.content_type, &record.delivery.content_type);
        Ok(Some(Mapped { content_type, payload }))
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
