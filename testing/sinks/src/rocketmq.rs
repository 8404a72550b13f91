//! A RocketMQ topic, created and read by Apache's `mqadmin`.

use std::time::Duration;

use keylane_message::Sink;
use keylane_rocketmq::RocketMq;

use crate::{
    Destination, Gate, Gated, Stored,
    destination::broker_sink,
    server::{run, unique_name},
    variable,
};

const ADMIN: &str = "KEYLANE_TEST_ROCKETMQ_ADMIN";

pub struct Topic(pub String);

pub fn broker() -> RocketMq {
    RocketMq::new(&format!("http://{}", variable("KEYLANE_TEST_ROCKETMQ")))
        .unwrap()
        .credentials("keylane", "keylane")
}

/// Runs a command of `mqadmin` that changes something.
pub async fn admin(command: &str) {
    let output = run(ADMIN, command).await;
    assert!(output.contains("success"), "{output}");
}

impl Topic {
    pub async fn of_type(kind: &str) -> Self {
        let topic = Self::missing();
        topic.update(&format!("-a +message.type={kind}")).await;
        topic
    }

    pub fn missing() -> Self {
        Self(unique_name())
    }

    /// Creates or changes the topic, with these options of `updateTopic`.
    pub async fn update(&self, options: &str) {
        self.resize(4, options).await;
    }

    /// Like `update`, with this many writable queues.
    pub async fn resize(&self, queues: usize, options: &str) {
        admin(&format!("updateTopic -c DefaultCluster -t {} -r 4 -w {queues} {options}", self.0)).await;
    }
}

impl Gated for Topic {
    fn gated(&self) -> (impl Sink, String) {
        let broker =
            RocketMq::new(&format!("http://{}", Gate::to(variable("KEYLANE_TEST_ROCKETMQ")).address));
        (broker_sink(broker.unwrap().credentials("keylane", "keylane"), crate::TIMEOUT), self.target())
    }
}

impl Destination for Topic {
    const SERVER: &'static str = "rocketmq";
    const TOO_LARGE: &'static str = "(code 41301)";

    async fn create() -> Self {
        Self::of_type("FIFO").await
    }

    fn target(&self) -> String {
        self.0.clone()
    }

    fn bad_target(&self) -> (String, &'static str) {
        ("rmq_sys_keylane".to_owned(), "system topic")
    }

    fn sink(timeout: Duration) -> impl Sink {
        broker_sink(broker(), timeout)
    }

    async fn detach(&self) {
        self.update("-p 4").await;
    }

    async fn attach(&self) {
        self.update("-p 6").await;
    }

    async fn read(&self) -> Vec<Stored> {
        run(ADMIN, &format!("printMsg -t {}", self.0)).await.lines().filter_map(stored).collect()
    }
}

fn stored(line: &str) -> Option<Stored> {
    let (properties, rest) = line.split_once("properties={")?.1.split_once("}, body=")?;
    let headers = properties.split(", ").filter_map(|property| property.split_once('='));
    let born = line.split_once("bornTimestamp=")?.1.split_once(',')?.0;
    let headers = headers.chain([("bornTimestamp", born)]);
    let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    Some(Stored { headers, body: rest.split_once("BODY: ")?.1.into() })
}
