//! The AMQP properties of a message, within the protocol's limits.

use keylane_sink::{Outgoing, SendError};
use lapin::{
    BasicProperties,
    types::{AMQPValue, FieldTable, ShortString},
};

const PERSISTENT: u8 = 2;
/// Room in the header frame for everything but the headers.
const RESERVED_BYTES: usize = 1024;
/// Two lengths and a type tag.
const BYTES_PER_HEADER: usize = 6;

pub(crate) fn check_length(what: &str, text: &str) -> Result<(), String> {
    match text.len() {
        0..=255 => Ok(()),
        length => Err(format!("{what} has {length} bytes, but the limit is 255")),
    }
}

pub(crate) fn short(what: &str, text: &str) -> Result<ShortString, SendError> {
    check_length(what, text).map(|()| text.into()).map_err(SendError::Rejected)
}

pub(crate) fn properties(outgoing: &Outgoing<'_>, frame_max: usize) -> Result<BasicProperties, SendError> {
    let delivery = &outgoing.record.delivery;
    let (mut headers, mut bytes) = (FieldTable::default(), 0);
    let mut content_type = delivery.content_type.as_str();
    for (name, value) in &outgoing.message.headers {
        if name == "content-type" {
            content_type = value;
        }
        bytes += name.len() + value.len() + BYTES_PER_HEADER;
        headers.insert(short("a header name", name)?, AMQPValue::LongString(value.as_bytes().into()));
    }
    // An oversized frame closes the connection, which would look like an outage.
    let limit = frame_max.saturating_sub(RESERVED_BYTES);
    if bytes > limit {
        return Err(SendError::Rejected(format!(
            "the headers have {bytes} bytes, but frame_max leaves room for {limit}"
        )));
    }
    Ok(BasicProperties::default()
        .with_delivery_mode(PERSISTENT)
        .with_message_id(delivery.event_id.to_string().into())
        .with_type(short("the record type", &delivery.record_type)?)
        .with_content_type(short("the content type", content_type)?)
        .with_headers(headers))
}
