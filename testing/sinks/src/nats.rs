//! A JetStream stream on disk.

use std::time::Duration;

use async_nats::{Client, ConnectOptions};
use futures::StreamExt;
use keylane_message::Sink;
use keylane_nats::Nats;
use serde_json::{Value, json};

use crate::{Destination, Gate, Gated, Stored, destination::broker_sink, server::unique_name, variable};

/// It stores the subjects that start with its name.
pub struct Stream(pub String);

pub fn broker() -> Nats {
    Nats::new(&variable("KEYLANE_TEST_NATS")).unwrap().credentials("keylane", "keylane")
}

pub async fn client() -> Client {
    let options = ConnectOptions::with_user_and_password("keylane".to_owned(), "keylane".to_owned());
    options.subscription_capacity(1 << 20).connect(variable("KEYLANE_TEST_NATS")).await.unwrap()
}

impl Stream {
    async fn api(&self, client: &Client, call: &str, request: Value) -> Value {
        let response =
            client.request(format!("$JS.API.{call}.{}", self.0), request.to_string().into()).await.unwrap();
        let response: Value = serde_json::from_slice(&response.payload).unwrap();
        assert!(response["error"].is_null(), "{response}");
        response
    }

    async fn configure(&self, call: &str, subjects: &str, max_messages: i64) {
        let config = json!({
            "name": self.0, "subjects": [format!("{}.{subjects}", self.0)], "storage": "file",
            "max_msg_size": 256 << 10, "max_msgs": max_messages, "discard": "new",
        });
        self.api(&client().await, call, config).await;
    }

    pub async fn limit(&self, max_messages: i64) {
        self.configure("STREAM.UPDATE", ">", max_messages).await;
    }
}

impl Gated for Stream {
    fn gated(&self) -> (impl Sink, String) {
        let broker = Nats::new(&Gate::to(variable("KEYLANE_TEST_NATS")).address.to_string()).unwrap();
        (broker_sink(broker.credentials("keylane", "keylane"), crate::TIMEOUT), self.target())
    }
}

impl Destination for Stream {
    const SERVER: &'static str = "nats";
    const TOO_LARGE: &'static str = "message size exceeds maximum allowed";

    async fn create() -> Self {
        let stream = Self(unique_name());
        stream.configure("STREAM.CREATE", ">", -1).await;
        stream
    }

    fn target(&self) -> String {
        format!("{}.events", self.0)
    }

    fn bad_target(&self) -> (String, &'static str) {
        (format!("{}.forbidden", self.0), "Permissions Violation")
    }

    fn sink(timeout: Duration) -> impl Sink {
        broker_sink(broker(), timeout)
    }

    async fn detach(&self) {
        self.configure("STREAM.UPDATE", "elsewhere", -1).await;
    }

    async fn attach(&self) {
        self.limit(-1).await;
    }

    async fn discard(self) {
        self.api(&client().await, "STREAM.PURGE", json!({})).await;
    }

    async fn read(&self) -> Vec<Stored> {
        let client = client().await;
        let count = self.api(&client, "STREAM.INFO", json!({})).await["state"]["messages"].as_u64().unwrap();
        let inbox = client.new_inbox();
        let mut messages = client.subscribe(inbox.clone()).await.unwrap();
        let consumer = json!({ "stream_name": self.0, "config": { "ack_policy": "none", "inactive_threshold": 60_000_000_000_u64 } });
        let consumer = self.api(&client, "CONSUMER.CREATE", consumer).await;
        let next = format!("$JS.API.CONSUMER.MSG.NEXT.{}.{}", self.0, consumer["name"].as_str().unwrap());
        let mut stored = Vec::new();
        // Pulled in batches, because the server disconnects a reader that falls behind a push.
        while stored.len() < count as usize {
            let batch = (count as usize - stored.len()).min(1_000);
            client.publish_with_reply(next.clone(), inbox.clone(), batch.to_string().into()).await.unwrap();
            let pulled = messages.by_ref().take(batch).map(|message| {
                let headers = message.headers.iter().flat_map(|headers| headers.iter());
                let headers = headers.map(|(name, values)| (name.to_string(), values[0].to_string()));
                let subject = ("subject".to_owned(), message.subject.to_string());
                Stored { headers: headers.chain([subject]).collect(), body: message.payload.to_vec() }
            });
            stored.extend(
                tokio::time::timeout(Duration::from_secs(60), pulled.collect::<Vec<_>>()).await.unwrap(),
            );
        }
        stored
    }
}
