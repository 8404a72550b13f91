//! What the contract needs from a broker.

use std::{
    collections::{BTreeMap, HashSet},
    time::Duration,
};

use keylane::Registration;
use keylane_message::{Received, Route, Sink};
use keylane_sink::{Broker, BrokerSink, SinkConfig};

use crate::server::run;

/// A timeout that a healthy broker meets on a loaded machine.
pub const TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(200);

/// A new, durable topic, queue, stream or endpoint that accepts messages of up to 256 KiB.
pub trait Destination: Sized {
    /// The name in `dev/services`.
    const SERVER: &'static str;
    /// Part of the broker's reason for rejecting an oversized message.
    const TOO_LARGE: &'static str;
    /// Whether CloudEvents are sent in binary mode if a route asks for that.
    const HAS_BINARY_EVENTS: bool = true;

    async fn create() -> Self;

    fn target(&self) -> String;

    /// A target that accepts nothing, and part of the broker's reason.
    fn bad_target(&self) -> (String, &'static str);

    fn sink(timeout: Duration) -> impl Sink;

    /// All messages, in the broker's order within a key. Call it once.
    async fn read(&self) -> Vec<Stored>;

    /// Makes a server that stays up fail every message, as it does while the node of this destination is down. The
    /// stored messages may be lost.
    async fn detach(&self);

    async fn attach(&self);

    /// Frees the broker's memory of unread messages.
    async fn discard(self) {}

    /// Waits until the new destination itself would survive a kill.
    async fn until_durable(&self) {}

    async fn kill(&self) {
        run("KEYLANE_SERVICES_COMMAND", &format!("kill {}", Self::SERVER)).await;
    }

    async fn restart(&self) {
        run("KEYLANE_SERVICES_COMMAND", &format!("start {}", Self::SERVER)).await;
    }

    async fn freeze(&self, seconds: u64) {
        run("KEYLANE_SERVICES_COMMAND", &format!("pause {} {seconds}", Self::SERVER)).await;
    }
}

/// A destination whose client connects to only the address that it is given.
pub trait Gated: Destination {
    /// A sink and a target that reach the destination through a new [`Gate`](crate::Gate).
    fn gated(&self) -> (impl Sink, String);
}

pub fn handler(sink: impl Sink, routes: impl IntoIterator<Item = Route>) -> Registration {
    routes.into_iter().fold(sink, Sink::route).registration("sink")
}

pub(crate) fn broker_sink<B: Broker>(broker: B, timeout: Duration) -> BrokerSink<B> {
    BrokerSink::new(broker, SinkConfig::default().timeout(timeout).retry_after(RETRY_AFTER)).unwrap()
}

/// A message as a consumer sees it. The broker's own fields are listed among the headers.
#[derive(Clone, Debug)]
pub struct Stored {
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Stored {
    pub fn received(&self) -> Received<'_> {
        let headers = self.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
        Received::read(headers, None, &self.body).unwrap()
    }
}

/// The numbers in the bodies, by key, as a consumer that deduplicates by event id sees them.
pub fn first_occurrences(messages: &[Stored]) -> BTreeMap<String, Vec<usize>> {
    let (mut seen, mut keys) = (HashSet::new(), BTreeMap::<_, Vec<_>>::new());
    for message in messages.iter().map(Stored::received) {
        if seen.insert(message.event_id.unwrap()) {
            keys.entry(message.key.unwrap())
                .or_default()
                .push(serde_json::from_slice(&message.payload).unwrap());
        }
    }
    keys
}

/// Nothing is lost or inverted.
pub fn assert_complete(messages: &[Stored], keys: usize, per_key: usize) {
    let found = first_occurrences(messages);
    assert_eq!(found.len(), keys);
    for (key, numbers) in found {
        assert_eq!(numbers, Vec::from_iter(0..per_key), "{key}");
    }
}
