//! What a sink needs from a broker's client.

use futures::{StreamExt, stream::FuturesUnordered};
use keylane::Record;
use keylane_message::{Binding, Message};
use tokio::time::{Instant, timeout_at};

use crate::error::SendError;

/// The address and credentials of a broker.
pub trait Broker: Send + Sync + 'static {
    /// The lowercase name in logs and error classes.
    const NAME: &'static str;
    /// How messages are written for this broker.
    const BINDING: Binding;
    /// A connection, which one batch uses at a time.
    type Connection: Connection;

    /// Opens a connection. The sink limits the time, and treats every error as an outage.
    fn connect(&self) -> impl Future<Output = Result<Self::Connection, SendError>> + Send;

    /// Checks the syntax of a target. The sink publishes only to targets that pass.
    ///
    /// # Errors
    /// What is wrong with the target.
    fn check_target(target: &str) -> Result<(), String>;

    /// Checks that a header can be sent. The sink publishes only headers that pass.
    ///
    /// # Errors
    /// What is wrong with the header, without its value.
    fn check_header(name: &str, value: &str) -> Result<(), String>;
}

/// A connection to a broker. It is dropped after a timeout and when its batch is cancelled.
pub trait Connection: Send + 'static {
    /// Whether the connection can still be used.
    fn is_open(&self) -> bool;

    /// Publishes messages of distinct keys, in any order. Returns one result per message by the deadline, which is
    /// `Ok` only if the broker has acknowledged the message.
    fn publish(
        &mut self,
        messages: &[Outgoing<'_>],
        deadline: Instant,
    ) -> impl Future<Output = Vec<Result<(), SendError>>> + Send;

    /// Checks the credentials, for a broker that authenticates or authorizes requests instead of connections.
    fn check_credentials(&mut self) -> impl Future<Output = Result<(), SendError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Looks a target up without publishing, and describes it.
    fn probe(&mut self, target: &str) -> impl Future<Output = Result<String, SendError>> + Send;
}

/// A message and the record that it was made from.
#[non_exhaustive]
pub struct Outgoing<'a> {
    /// The record.
    pub record: &'a Record,
    /// The message, or the dead letter.
    pub message: Message<'a>,
}

impl<'a> Outgoing<'a> {
    /// The id for a broker's deduplication: that of the event. A replay or a dead letter is no repeat of its event, so
    /// its id also names its record.
    pub fn deduplication_id(&self) -> String {
        let delivery = &self.record.delivery;
        if self.message.headers.iter().any(|(name, _)| name == "keylane-error") {
            format!("{}:{}:failed", delivery.event_id, delivery.id)
        } else if delivery.headers.contains_key("keylane-replay") {
            format!("{}:{}", delivery.event_id, delivery.id)
        } else {
            delivery.event_id.to_string()
        }
    }

    /// Pairs a message with its record.
    pub fn new(record: &'a Record, message: Message<'a>) -> Self {
        Self { record, message }
    }
}

/// Runs requests concurrently and returns their results in order. Those that miss the deadline end with
/// [`SendError::TimedOut`].
pub async fn join_until<T>(
    deadline: Instant,
    requests: Vec<impl Future<Output = Result<T, SendError>>>,
) -> Vec<Result<T, SendError>> {
    let mut results = Vec::with_capacity(requests.len());
    let mut pending = FuturesUnordered::new();
    for (index, request) in requests.into_iter().enumerate() {
        results.push(Err(SendError::TimedOut));
        pending.push(async move { (index, request.await) });
    }
    let all = async {
        while let Some((index, result)) = pending.next().await {
            results[index] = result;
        }
    };
    let _ = timeout_at(deadline, all).await;
    results
}
