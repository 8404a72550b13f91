//! A message, as a handler receives it.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use keylane::{HandlerError, inner::Attempts};
use keylane_message::{Form, Received, TraceContext};
use rdkafka::{
    Message as _,
    message::{Header, Headers, OwnedMessage},
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::payload::tombstone_error;

/// A message of a topic.
pub struct Message {
    pub(crate) raw: OwnedMessage,
    topic: Arc<str>,
    event_id: String,
    scope: Scope,
    /// How often the offsets of the partition had gone back when the message arrived.
    pub(crate) rewinds: u32,
    record_type: Option<String>,
    sequence: Option<i64>,
    key: Option<String>,
    content_type: Option<String>,
    headers: BTreeMap<String, String>,
    trace: TraceContext,
    /// The payload, if it differs from the body.
    payload: Option<Vec<u8>>,
    /// The reason why the message cannot be handled, if any.
    pub(crate) unreadable: Option<String>,
    /// Rises in the order of arrival.
    pub(crate) number: i64,
    /// The index of its handler.
    pub(crate) handler: usize,
    pub(crate) reader: Reader,
    /// `None` in a user's test.
    pub(crate) attempts: Option<Attempts>,
    /// Whether its dead letter has been sent.
    is_dead: AtomicBool,
    /// Whether its handler lists the types that it takes.
    is_of_listed_type: AtomicBool,
}

/// Whether a message is with the handler of its event. That is in doubt only in a dead-letter topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    Owner,
    /// Another handler has it, such as an archive.
    Other,
    /// This consumer has no handler for the original topic and type to compare with.
    Unknown,
}

/// Where an event id is unique.
enum Scope {
    Everywhere,
    /// In the source of a CloudEvent.
    Source(String),
    /// Among messages with this timestamp: the id is an offset, which a recreated topic uses again.
    Timestamp(String),
    /// Among messages with this digest of topic, key and body: a bare `id` header need not be an event id.
    Content(String),
}

impl Scope {
    fn of(read: &mut Received<'_>, raw: &OwnedMessage) -> Self {
        if read.event_id.as_deref().is_none_or(str::is_empty) {
            return Self::Timestamp(raw.timestamp().to_millis().unwrap_or_default().to_string());
        }
        if read.form == Form::Debezium && read.record_type.is_none() {
            let parts = [raw.key(), raw.payload()].into_iter().flatten();
            let digest =
                parts.fold(xxh3_64(raw.topic().as_bytes()), |seed, part| xxh3_64_with_seed(part, seed));
            return Self::Content(digest.to_string());
        }
        read.source.take().map_or(Self::Everywhere, Self::Source)
    }
}

/// The headers of a message, without those whose name is not UTF-8: the client panics at such a name.
pub(crate) fn headers_of(raw: &OwnedMessage) -> impl Iterator<Item = Header<'_, &[u8]>> {
    raw.headers().into_iter().flat_map(|headers| {
        (0..headers.count()).filter_map(|at| catch_unwind(AssertUnwindSafe(|| headers.try_get(at))).ok()?)
    })
}

fn position_of(raw: &OwnedMessage) -> String {
    format!("{}:{}:{}", raw.topic(), raw.partition(), raw.offset())
}

/// The debug form shows neither payload nor key.
impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Message")
            .field("topic", &self.topic)
            .field("partition", &self.partition())
            .field("offset", &self.offset())
            .field("event_id", &self.event_id)
            .finish_non_exhaustive()
    }
}

impl Message {
    pub(crate) fn read(topic: &Arc<str>, raw: OwnedMessage, rewinds: u32) -> Self {
        let place = || position_of(&raw);
        let mut message = Self {
            topic: Arc::clone(topic),
            event_id: String::new(),
            scope: Scope::Everywhere,
            rewinds,
            record_type: None,
            sequence: None,
            key: None,
            content_type: None,
            headers: BTreeMap::new(),
            trace: TraceContext::default(),
            payload: None,
            unreadable: None,
            number: 0,
            handler: 0,
            reader: Reader::Owner,
            attempts: None,
            is_dead: AtomicBool::new(false),
            is_of_listed_type: AtomicBool::new(false),
            raw: OwnedMessage::new(None, None, String::new(), rdkafka::Timestamp::NotAvailable, 0, 0, None),
        };
        let headers = || headers_of(&raw).filter_map(|header| Some((header.key, header.value?)));
        let read = match Received::read(headers(), raw.key(), raw.payload().unwrap_or_default()) {
            // A tombstone has no envelope, whatever its headers announce.
            Err(_) if raw.payload().is_none() => Received::read_as(Form::Plain, headers(), raw.key(), &[]),
            read => read,
        };
        match read {
            Ok(mut read) => {
                message.scope = Scope::of(&mut read, &raw);
                // A message without an id is identified by its place.
                message.event_id = read.event_id.filter(|id| !id.is_empty()).unwrap_or_else(place);
                message.record_type = read.record_type;
                message.sequence = read.sequence;
                message.key = read.key;
                message.content_type = read.content_type;
                message.headers = read.headers;
                message.trace = read.trace;
                message.payload = match read.payload {
                    Cow::Borrowed(part) if part.len() == raw.payload().map_or(0, <[u8]>::len) => None,
                    other => Some(other.into_owned()),
                };
            }
            Err(error) => {
                message.event_id = place();
                message.unreadable = Some(error.to_string());
            }
        }
        message.raw = raw;
        message
    }

    /// The topic of the message.
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// The partition of the topic.
    pub fn partition(&self) -> i32 {
        self.raw.partition()
    }

    /// The offset in the partition.
    pub fn offset(&self) -> i64 {
        self.raw.offset()
    }

    /// The event id, which is the same in every repetition. `TOPIC:PARTITION:OFFSET` if the message has no
    /// id.
    pub fn event_id(&self) -> &str {
        &self.event_id
    }

    /// The source of a CloudEvent. Its event id is unique only within that source.
    pub fn source(&self) -> Option<&str> {
        match &self.scope {
            Scope::Source(source) => Some(source),
            _ => None,
        }
    }

    /// The event id with its source for the inbox, unless the id is unique by itself.
    pub(crate) fn scoped_id(&self) -> Option<(&str, &str)> {
        match &self.scope {
            Scope::Everywhere => None,
            Scope::Source(scope) | Scope::Timestamp(scope) | Scope::Content(scope) => {
                Some((&self.event_id, scope))
            }
        }
    }

    /// Identifies the event within a topic. Inboxes store digests of it.
    pub(crate) fn identity_in(&self, topic: &str) -> String {
        format!("{topic}\0{}\0{}", self.event_id, self.scoped_id().map_or("", |(_, scope)| scope))
    }

    /// The original topic, if the message is a dead letter or a copy of one.
    pub(crate) fn failed_in(&self) -> Option<&str> {
        self.headers.get("keylane-target").map(String::as_str)
    }

    /// The topic in which the message failed, if it is a dead letter of this group or a copy of one.
    pub(crate) fn replayed_from(&self, group: &str) -> Option<&str> {
        self.failed_in()
            .filter(|_| self.headers.get("keylane-handler").is_some_and(|handler| handler == group))
    }

    /// Whether an operator has sent the message again, from the dead letters or from the outbox.
    pub(crate) fn is_replay(&self, group: &str) -> bool {
        self.replayed_from(group).is_some() || self.headers.contains_key("keylane-replay")
    }

    /// What a dead letter is marked as: the event with all its duplicates, or one replay of it.
    pub(crate) fn delivery(&self, group: &str) -> String {
        match (self.replayed_from(group), self.sequence) {
            _ if !self.is_replay(group) => self.identity_in(&self.topic),
            // A replay from the outbox is a new record, whose duplicates share its sequence.
            (None, Some(sequence)) => self.identity_in(&format!("{}#{sequence}", self.topic)),
            _ => self.identity_in(&position_of(&self.raw)),
        }
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.is_dead.load(Relaxed)
    }

    pub(crate) fn set_dead(&self) {
        self.is_dead.store(true, Relaxed);
    }

    pub(crate) fn is_of_listed_type(&self) -> bool {
        self.is_of_listed_type.load(Relaxed)
    }

    /// `#[message_handler]` calls it too, because a user's test passes a message to the handler without a consumer.
    #[doc(hidden)]
    pub fn set_of_listed_type(&self) {
        self.is_of_listed_type.store(true, Relaxed);
    }

    pub(crate) fn begin_call(&self) {
        self.attempts.iter().for_each(Attempts::begin);
    }

    /// Names the destination of this call, such as a tenant or URL, like [`keylane::Delivery::sends_to`]. Each destination
    /// has its own circuit, and only its own successes are evidence that it works.
    ///
    /// # Errors
    /// The circuit of this destination is open. Return the error: the message waits, and no attempt counts.
    pub fn sends_to(&self, destination: &str) -> Result<(), HandlerError> {
        self.attempts.as_ref().map_or(Ok(()), |attempts| attempts.sends_to(destination))
    }

    /// Declares that this call does not contact the handler's target, so its success is no evidence that the target works.
    pub fn sends_nothing(&self) {
        self.attempts.iter().for_each(Attempts::sends_nothing);
    }

    /// The id under which an inbox row without a source records the message, if that differs.
    pub(crate) fn former_id(&self) -> Option<String> {
        matches!(self.scope, Scope::Content(_)).then(|| position_of(&self.raw))
    }

    /// Whether the message has no value, as opposed to an empty one. In a compacted topic it deletes its key.
    pub fn is_tombstone(&self) -> bool {
        self.raw.payload().is_none()
    }

    /// The record type.
    pub fn record_type(&self) -> Option<&str> {
        self.record_type.as_deref()
    }

    /// The record key, or the key of the message if its form has no place for the record key.
    pub fn key(&self) -> Option<&str> {
        self.key.as_deref()
    }

    /// The Kafka key as it was sent, which need not be UTF-8.
    pub fn raw_key(&self) -> Option<&[u8]> {
        self.raw.key()
    }

    /// The Kafka headers as they were sent, including repeated ones and values that are null or not UTF-8. A header
    /// whose name is not UTF-8, which Kafka's protocol forbids, is left out.
    pub fn raw_headers(&self) -> impl Iterator<Item = (&str, Option<&[u8]>)> {
        headers_of(&self.raw).map(|header| (header.key, header.value))
    }

    /// The media type of the payload.
    pub fn content_type(&self) -> Option<&str> {
        self.content_type.as_deref()
    }

    /// The text headers that do not belong to the form of the message.
    pub fn headers(&self) -> &BTreeMap<String, String> {
        &self.headers
    }

    /// The trace of the event. The span of the handler has it, too.
    pub fn trace(&self) -> &TraceContext {
        &self.trace
    }

    /// The payload of the event. Empty for a [tombstone](Self::is_tombstone).
    pub fn payload(&self) -> &[u8] {
        self.payload.as_deref().or_else(|| self.raw.payload()).unwrap_or_default()
    }

    /// The payload as JSON. A tombstone is read as `null`, so an `Option` becomes `None`.
    ///
    /// This reads only the first version of an event, and never upcasts. For an event with versions, use
    /// [`decode`](Self::decode).
    ///
    /// # Errors
    /// A permanent error, which names the place in the text and not its content. If the payload has a later version, the
    /// error instead blocks the message's key until the consumer is upgraded.
    pub fn json<T: serde::de::DeserializeOwned>(&self) -> Result<T, HandlerError> {
        if self.is_tombstone() {
            return serde_json::from_str("null").map_err(|_| tombstone_error());
        }
        self.check_first_version()?;
        serde_json::from_slice(self.payload()).map_err(|error| {
            let (line, column) = (error.line(), error.column());
            let text = format!("the payload is not the expected JSON at line {line}, column {column}");
            HandlerError::permanent(text).class("decode")
        })
    }

    /// The approximate size in memory, in bytes.
    pub(crate) fn size(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
        let copy = self.payload.as_ref().map_or(0, Vec::len);
        self.raw.payload().map_or(0, <[u8]>::len) + copy + 2 * headers + 512
    }

    /// A span that restores the trace.
    pub(crate) fn span(&self, group: &str) -> tracing::Span {
        tracing::info_span!(
            target: "keylane_consumer",
            "consume",
            topic = &*self.topic,
            partition = self.partition(),
            offset = self.offset(),
            group,
            event_id = &*self.event_id,
            record_type = self.record_type.as_deref(),
            trace_id = self.trace.trace_id.as_deref(),
            traceparent = self.trace.traceparent.as_deref(),
            tracestate = self.trace.tracestate.as_deref(),
            otel.kind = cfg!(feature = "otel").then_some("consumer"),
            otel.status_code = tracing::field::Empty,
        )
    }
}
