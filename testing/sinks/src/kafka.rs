//! A Kafka topic with one partition, so that every key shares it with a rejected message.

use std::time::Duration;

use keylane_kafka::{KafkaConfig, KafkaSink};
use keylane_message::Sink;
use keylane_testkit::kafka::topics::create_topic;
use rdkafka::{
    ClientConfig, Message, Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions, NewTopic, TopicReplication},
    client::DefaultClientContext,
    consumer::{BaseConsumer, Consumer},
    message::Headers,
};
use tokio::task::spawn_blocking;

use crate::{Destination, Stored, destination::RETRY_AFTER, server::unique_name, variable};

pub struct Topic(String);

fn client() -> ClientConfig {
    ClientConfig::new().set("bootstrap.servers", variable("KEYLANE_TEST_KAFKA")).clone()
}

/// Waits for the partition's leader. Returns a consumer and the end offset.
#[expect(clippy::disallowed_methods, reason = "the calls of this client block anyway")]
fn open(topic: &str) -> (BaseConsumer, i64) {
    for _ in 0..100 {
        let consumer: BaseConsumer =
            client().set("group.id", "none").set("enable.auto.commit", "false").create().unwrap();
        match consumer.fetch_watermarks(topic, 0, Duration::from_secs(3)) {
            Ok((_, end)) => return (consumer, end),
            Err(_) => std::thread::sleep(RETRY_AFTER),
        }
    }
    panic!("{topic} has no leader");
}

fn read(topic: &str) -> Vec<Stored> {
    let (consumer, end) = open(topic);
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_offset(topic, 0, Offset::Beginning).unwrap();
    consumer.assign(&partitions).unwrap();
    let next = |_| {
        let message = consumer.poll(Duration::from_secs(60)).unwrap().unwrap();
        let headers = message.headers().unwrap().iter();
        let headers = headers
            .map(|header| (header.key.to_owned(), String::from_utf8_lossy(header.value.unwrap()).into()));
        Stored { headers: headers.collect(), body: message.payload().unwrap().to_vec() }
    };
    (0..end).map(next).collect()
}

impl Destination for Topic {
    const SERVER: &'static str = "kafka";
    const TOO_LARGE: &'static str = "too large";

    async fn create() -> Self {
        let topic = Self(unique_name());
        topic.attach().await;
        topic
    }

    async fn detach(&self) {
        let admin: AdminClient<DefaultClientContext> = client().create().unwrap();
        admin.delete_topics(&[&self.0], &AdminOptions::new()).await.unwrap().remove(0).unwrap();
    }

    async fn attach(&self) {
        let topic = NewTopic::new(&self.0, 1, TopicReplication::Fixed(1)).set("max.message.bytes", "262144");
        create_topic(client(), &topic).await.unwrap();
    }

    fn target(&self) -> String {
        self.0.clone()
    }

    fn bad_target(&self) -> (String, &'static str) {
        (unique_name(), "Unknown topic")
    }

    fn sink(timeout: Duration) -> impl Sink {
        let config =
            KafkaConfig::new(variable("KEYLANE_TEST_KAFKA")).patience(timeout).retry_after(RETRY_AFTER);
        // The contract has targets that do not exist.
        KafkaSink::new(config.property("allow.auto.create.topics", "false")).unwrap()
    }

    async fn read(&self) -> Vec<Stored> {
        let topic = self.target();
        spawn_blocking(move || read(&topic)).await.unwrap()
    }
}
