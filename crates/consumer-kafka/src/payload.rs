//! Decodes the payload of a message by the version of its event.

use std::marker::PhantomData;

use keylane::{
    HandlerError, OutboxEvent,
    inner::{DecodeError, decode, undecodable},
};
use keylane_message::version_of;

use crate::message::Message;

const JSON: &str = "application/json";

impl Message {
    /// Decodes the payload as a handler of the outbox would: with the event's codec, and through its upcast if the message
    /// has an older version. A media type other than the codec's is read as JSON.
    ///
    /// # Errors
    /// A permanent error if the payload does not fit, the message is a tombstone, or it names another type than that of `E` and
    /// its handler lists no types. If the payload has a later, unknown or unreadable version, the error instead blocks the
    /// message's key until the consumer is upgraded.
    pub fn decode<E: OutboxEvent>(&self) -> Result<E, HandlerError> {
        if self.is_tombstone() {
            return Err(tombstone_error());
        }
        self.check_type(E::RECORD_TYPE)?;
        let content_type = match self.media_type() {
            Some(content_type) => content_type,
            None if E::VERSION <= 1 => JSON,
            None => {
                return Err(wait_for_upgrade(format!(
                    "the message has no content-type, so it may have any version of {}: read it with Message::json if \
                     it has the first",
                    E::RECORD_TYPE
                )));
            }
        };
        let version = readable_version(content_type)?;
        let decode_as = |media: &str| decode(&format!("{media}; version={version}"), self.payload());
        let decoded = match decode_as(content_type.split(';').next().unwrap_or_default().trim()) {
            Err(DecodeError::ContentType { .. }) => decode_as(JSON),
            decoded => decoded,
        };
        decoded.map_err(|error| match error {
            DecodeError::Version { .. } => wait_for_upgrade(error.to_string()),
            _ => HandlerError::permanent(error).class("decode"),
        })
    }

    /// Events of other types can have the same fields, so only a handler that has asked for them may read them as this one.
    fn check_type(&self, wanted: &str) -> Result<(), HandlerError> {
        match self.record_type().filter(|named| *named != wanted && !self.is_of_listed_type()) {
            Some(named) => Err(HandlerError::permanent(format!(
                "the message has the type {named:?}, but the handler reads {wanted:?}: list the types that it takes, as in \
                 types({wanted:?})"
            ))
            .class("decode")),
            None => Ok(()),
        }
    }

    /// Fails if a type that declares no version could misread the payload.
    pub(crate) fn check_first_version(&self) -> Result<(), HandlerError> {
        match self.media_type().map_or(Ok(1), readable_version)? {
            1 => Ok(()),
            version => Err(wait_for_upgrade(format!(
                "the payload has version {version} of the event, but the handler reads version 1: derive OutboxEvent \
                 with `version = {version}`, and take that type as the argument or from Message::decode"
            ))),
        }
    }

    /// A plain message has its media type among the headers, if at all.
    fn media_type(&self) -> Option<&str> {
        let header = || self.headers().iter().find(|(name, _)| name.eq_ignore_ascii_case("content-type"));
        self.content_type().or_else(|| Some(header()?.1.as_str()))
    }
}

fn readable_version(content_type: &str) -> Result<u32, HandlerError> {
    version_of(content_type).ok_or_else(|| {
        wait_for_upgrade(format!(
            "the version in the content-type {content_type:?} is not a whole number from 1: to read such messages, take a \
             &Message and parse its payload"
        ))
    })
}

fn wait_for_upgrade(problem: String) -> HandlerError {
    undecodable(problem).class("decode")
}

pub(crate) fn tombstone_error() -> HandlerError {
    let text = "the message is a tombstone: decode it into an Option, or check Message::is_tombstone";
    HandlerError::permanent(text).class("decode")
}

/// The argument of a `#[message_handler]` function. Method lookup on `&&&Argument<T>` takes the first of the traits
/// below that applies to `T`.
#[derive(Debug)]
pub struct Argument<T>(pub PhantomData<T>);

/// The argument is an event.
pub trait ViaEvent<T> {
    /// The event.
    fn decode_event(&self, message: &Message) -> Option<Result<T, HandlerError>>;
}

impl<E: OutboxEvent> ViaEvent<E> for &&Argument<E> {
    fn decode_event(&self, message: &Message) -> Option<Result<E, HandlerError>> {
        Some(message.decode())
    }
}

/// The argument is an event, or `None` for a tombstone.
pub trait ViaOption<T> {
    /// The event, if there is one.
    fn decode_event(&self, message: &Message) -> Option<Result<T, HandlerError>>;
}

impl<E: OutboxEvent> ViaOption<Option<E>> for &Argument<Option<E>> {
    fn decode_event(&self, message: &Message) -> Option<Result<Option<E>, HandlerError>> {
        let is_null = message.is_tombstone() || message.payload().trim_ascii() == b"null";
        Some(if is_null { Ok(None) } else { message.decode().map(Some) })
    }
}

/// The argument is any other type.
pub trait NoEvent<T> {
    /// `None`, so that the payload is read as JSON.
    fn decode_event(&self, _: &Message) -> Option<Result<T, HandlerError>> {
        None
    }
}

impl<T> NoEvent<T> for Argument<T> {}
