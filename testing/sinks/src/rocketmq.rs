//! A RocketMQ topic, created and read by Apache's `mqadmin`.

use std::time::Duration;

use keylane_message::Sink;
use keylane_rocketmq::RocketMq;

use crate::{
    Destination, Stored,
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
        let output =
            run(ADMIN, &format!("updateTopic -c DefaultCluster -t {} -r 4 -w 4 {options}", self.0)).await;
        assert!(output.contains("success"), "{output}");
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

    async fn read(&self) -> Vec<Stored> {
        run(ADMIN, &format!("printMsg -t {}", self.0)).await.lines().filter_map(stored).collect()
    }
}

fn stored(line: &str) -> Option<Stored> {
    let (properties, rest) = line.split_once("properties={")?.1.split_once("}, body=")?;
    let headers = properties.split(", ").filter_map(|property| property.split_once('='));
    let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    Some(Stored { headers, body: rest.split_once("BODY: ")?.1.into() })
}
