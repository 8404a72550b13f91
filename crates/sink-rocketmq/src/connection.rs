//! Sending messages, and the meaning of the proxy's status codes.

use std::{collections::BTreeSet, time::UNIX_EPOCH};

use http::{HeaderMap, HeaderValue};
use keylane_sink::{Connection, Outgoing, SendError, join_until};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    broker::{RocketMq, topic_and_tag},
    grpc::Channel,
    protocol::{
        Address, DOMAIN_NAME, Endpoints, FIFO, IDENTITY, Message, NORMAL, QueryRouteRequest,
        QueryRouteResponse, Resource, SendMessageRequest, SendMessageResponse, Status, SystemProperties,
        Timestamp,
    },
    queues::Queues,
};

/// The longest message group that a proxy accepts by default.
const GROUP_BYTES: usize = 63;

/// The broker separates the keys of a message by spaces.
const KEY: &AsciiSet = &CONTROLS.add(b' ').add(b'%');
const UNAUTHORIZED: i32 = 40100;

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

    async fn check_queues(&self, topic: &str) -> Result<usize, SendError> {
        let route = self.route(topic).await?;
        check(route.status)?;
        self.broker.queues.check(topic, &route.message_queues)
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
        let topics = messages.iter().filter(|_| self.broker.fifo).map(topic_of);
        let topics = Vec::from_iter(BTreeSet::from_iter(topics));
        let states =
            join_until(deadline, topics.iter().map(|topic| self.check_queues(topic)).collect()).await;
        let (this, topics, states, metadata) = (&*self, &topics, &states, &metadata);
        let requests = messages.iter().map(|message| async move {
            if let Ok(at) = topics.binary_search(&topic_of(message)) {
                states[at].clone()?;
            }
            this.send(message, metadata.clone()).await
        });
        let requests = requests.collect();
        join_until(deadline, requests).await
    }

    async fn check_credentials(&mut self) -> Result<(), SendError> {
        // Authentication comes first, so the topic need be neither present nor permitted.
        match self.route("keylane-check").await?.status {
            Some(status) if status.code != UNAUTHORIZED || is_denial(&status.message) => Ok(()),
            status => check(status),
        }
    }

    async fn probe(&mut self, target: &str) -> Result<String, SendError> {
        let (topic, _) = topic_and_tag(target);
        let route = self.route(topic).await?;
        check(route.status)?;
        let (kind, name) = if self.broker.fifo { (FIFO, "FIFO") } else { (NORMAL, "NORMAL") };
        match route.message_queues.iter().filter(|queue| queue.accept_message_types.contains(&kind)).count() {
            0 => Err(SendError::Failed(format!("the topic needs the attribute message.type={name}"))),
            queues if !self.broker.fifo => Ok(format!("{queues} {name} queues")),
            _ => Ok(format!("{} {name} queues", Queues::default().check(topic, &route.message_queues)?)),
        }
    }
}

fn topic_of<'a>(outgoing: &'a Outgoing<'_>) -> &'a str {
    topic_and_tag(&outgoing.message.target).0
}

fn message(Outgoing { record, message, .. }: &Outgoing<'_>, fifo: bool) -> Message {
    let delivery = &record.delivery;
    let (topic, tag) = topic_and_tag(&message.target);
    let trace_id = delivery.trace_id().map(|id| ("traceId".to_owned(), id.replace(char::is_control, " ")));
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let headers = message.headers.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    Message {
        topic: Some(Resource { name: topic.to_owned() }),
        user_properties: trace_id.into_iter().chain(headers).collect(),
        system_properties: Some(SystemProperties {
            tag: tag.unwrap_or(&delivery.record_type).to_owned(),
            keys: vec![delivery.event_id.to_string(), searchable(&delivery.key)],
            message_id: format!("{:X}", delivery.event_id.simple()),
            body_encoding: IDENTITY,
            message_type: if fifo { FIFO } else { NORMAL },
            born_timestamp: Some(Timestamp {
                seconds: now.as_secs().cast_signed(),
                nanos: now.subsec_nanos().cast_signed(),
            }),
            message_group: fifo.then(|| group(&message.key)),
        }),
        body: message.body.to_vec(),
    }
}

/// The record key as one key of the message.
fn searchable(key: &str) -> String {
    let is_plain = !key.contains(|c: char| c.is_whitespace() || c.is_control());
    if is_plain { key.to_owned() } else { utf8_percent_encode(key, KEY).to_string() }
}

/// The proxy has one code for wrong credentials and for a missing permission.
fn is_denial(message: &str) -> bool {
    message.contains("has no permission")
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
        // A bad request without details, or one about the endpoint or the client, is not the fault of one message.
        400 if matches!(code % 100, 0 | 1 | 15 | 17) => SendError::Failed,
        400 | 413 | 431 => SendError::Rejected,
        401 if is_denial(&message) => SendError::Failed,
        403 => SendError::Failed,
        // Including 404: the name server forgets a topic while its brokers are down.
        _ => SendError::Unavailable,
    };
    Err(error(format!("{message} (code {code})")))
}
