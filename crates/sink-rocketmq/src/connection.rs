//! Sending messages, and the meaning of the proxy's status codes.

use http::{HeaderMap, HeaderValue};
use keylane_sink::{Connection, Outgoing, SendError, join_until};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    broker::{RocketMq, topic_and_tag},
    grpc::Channel,
    protocol::{
        Address, DOMAIN_NAME, Endpoints, FIFO, IDENTITY, Message, NORMAL, QueryRouteRequest,
        QueryRouteResponse, Resource, SendMessageRequest, SendMessageResponse, Status, SystemProperties,
    },
};

/// The longest message group that a proxy accepts by default.
const GROUP_BYTES: usize = 63;

/// A connection of a [`RocketMqSink`](crate::RocketMqSink).
#[derive(Debug)]
pub struct RocketMqConnection {
    pub(crate) channel: Channel,
    pub(crate) broker: RocketMq,
}

impl RocketMqConnection {
    /// One request per message: the proxy ignores the message group of a request with several.
    async fn send(&self, outgoing: &Outgoing<'_>, metadata: HeaderMap) -> Result<(), SendError> {
        let request = SendMessageRequest { messages: vec![message(outgoing, self.broker.fifo)] };
        let mut response: SendMessageResponse = self.channel.call("SendMessage", metadata, request).await?;
        check(response.status)?;
        check(response.entries.pop().and_then(|entry| entry.status))
    }

    async fn route(&self, topic: &str) -> Result<QueryRouteResponse, SendError> {
        let address = Address { host: self.broker.host.clone(), port: self.broker.port.into() };
        let request = QueryRouteRequest {
            topic: Some(Resource { name: topic.to_owned() }),
            endpoints: Some(Endpoints { scheme: DOMAIN_NAME, addresses: vec![address] }),
        };
        self.channel.call("QueryRoute", self.broker.metadata()?, request).await
    }
}

impl Connection for RocketMqConnection {
    fn is_open(&self) -> bool {
        self.channel.is_open()
    }

    async fn publish(&mut self, messages: &[Outgoing<'_>], deadline: Instant) -> Vec<Result<(), SendError>> {
        let mut metadata = match self.broker.metadata() {
            Ok(metadata) => metadata,
            Err(error) => return vec![Err(error); messages.len()],
        };
        let left = deadline.saturating_duration_since(Instant::now());
        if let Ok(left) = HeaderValue::try_from(format!("{}m", left.as_millis())) {
            metadata.insert("grpc-timeout", left);
        }
        let requests = messages.iter().map(|message| self.send(message, metadata.clone())).collect();
        join_until(deadline, requests).await
    }

    async fn check_credentials(&mut self) -> Result<(), SendError> {
        const UNAUTHORIZED: i32 = 40100;
        // Authentication comes first, so the topic need be neither present nor permitted.
        match self.route("keylane-check").await?.status {
            Some(status) if status.code != UNAUTHORIZED => Ok(()),
            status => check(status),
        }
    }

    async fn probe(&mut self, target: &str) -> Result<String, SendError> {
        let route = self.route(topic_and_tag(target).0).await?;
        check(route.status)?;
        let (kind, name) = if self.broker.fifo { (FIFO, "FIFO") } else { (NORMAL, "NORMAL") };
        match route.message_queues.iter().filter(|queue| queue.accept_message_types.contains(&kind)).count() {
            0 => Err(SendError::Failed(format!("the topic needs the attribute message.type={name}"))),
            queues => Ok(format!("{queues} {name} queues")),
        }
    }
}

fn message(Outgoing { record, message, .. }: &Outgoing<'_>, fifo: bool) -> Message {
    let delivery = &record.delivery;
    let (topic, tag) = topic_and_tag(&message.target);
    let trace_id = delivery.trace_id().map(|id| ("traceId".to_owned(), id.to_owned()));
    let headers = message.headers.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    Message {
        topic: Some(Resource { name: topic.to_owned() }),
        user_properties: trace_id.into_iter().chain(headers).collect(),
        system_properties: Some(SystemProperties {
            tag: tag.unwrap_or(&delivery.record_type).to_owned(),
            keys: vec![delivery.event_id.to_string()],
            message_id: format!("{:X}", delivery.event_id.simple()),
            body_encoding: IDENTITY,
            message_type: if fifo { FIFO } else { NORMAL },
            message_group: fifo.then(|| group(&message.key)),
        }),
        body: message.body.to_vec(),
    }
}

/// A key that is not a valid message group is replaced by its hash. Changing this would reorder such keys.
fn group(key: &str) -> String {
    if key.len() > GROUP_BYTES || key.trim().is_empty() || key.contains(char::is_control) {
        return format!("{:032x}", xxh3_128(key.as_bytes()));
    }
    key.to_owned()
}

/// A code is an HTTP status followed by two digits.
fn check(status: Option<Status>) -> Result<(), SendError> {
    const WRONG_TOPIC_TYPE: i32 = 40014;
    let Status { code, message } =
        status.ok_or_else(|| SendError::unavailable("the response has no status"))?;
    let error = match code / 100 {
        200 => return Ok(()),
        // Only the text tells these outages from mistakes: the proxy cannot get the topic's type, or no broker takes writes.
        400 if code == WRONG_TOPIC_TYPE && message.contains("type is UNSPECIFIED,") => SendError::Unavailable,
        403 if message.contains("no writable queue") => SendError::Unavailable,
        400 if code == WRONG_TOPIC_TYPE => SendError::Failed,
        400 | 413 | 431 => SendError::Rejected,
        403 => SendError::Failed,
        // Including 404: the name server forgets a topic while its brokers are down.
        _ => SendError::Unavailable,
    };
    Err(error(format!("{message} (code {code})")))
}
