//! Messages of other producers: their identity, their size, and tombstones. All are compressed with zstd.

use keylane::HandlerError;
use keylane_consumer::{Consumer, Message, MessageHandler};
use keylane_kafka::{Event, KafkaConfig, KafkaProducer};
use rdkafka::Message as _;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::{
    away::BROKER,
    broker::{self, send_raw},
    stage::{Affect, Effects, Seen, Told, bounded, config, until_end},
};

async fn send_event(topic: &str, source: &str, id: &str) {
    let headers = [("ce_specversion", "1.0"), ("ce_type", "t"), ("ce_source", source), ("ce_id", id)];
    send_raw(topic, &headers, Some(&format!("{source} {id}"))).await;
}

/// The bodies that pass the inbox: in transactions of up to `batch` messages, or else claimed.
async fn handled(topic: &str, group: &str, effects: &Effects, batch: Option<usize>) -> Vec<String> {
    let end = broker::unused_name();
    send_raw(topic, &[("id", &end), ("eventType", "end")], Some("end")).await;
    let builder = Consumer::builder(config(group).batch_size(batch.unwrap_or(1)));
    let (builder, mut seen) = if batch.is_some() {
        let (called, seen) = unbounded_channel();
        (
            builder.transactional(topic, effects.inbox.clone(), Affect { effects: effects.clone(), called }),
            seen,
        )
    } else {
        let (handler, seen) = Told::new(async |_: Seen| Ok(()));
        (builder.claimed(topic, effects.inbox.clone(), handler), seen)
    };
    let running = builder.start().unwrap();
    let bodies = until_end(&mut seen).await;
    running.shutdown().await;
    bodies
}

/// Writes a row as version 0.1.0 does: without a source.
async fn consumed_earlier(effects: &Effects, id: &str, group: &str) {
    effects.inbox.claim(id, group).await.unwrap().unwrap().complete().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_cloud_event_is_identified_by_source_and_id() {
    let _shared = BROKER.read().await;
    let (topic, effects) = (broker::topic_of(1).await, Effects::new().await);
    for (source, id) in [("/a", "old"), ("/a", "1"), ("/b", "1"), ("/a", "1"), ("/b", "1"), ("/b", "2")] {
        send_event(&topic, source, id).await;
    }
    // The outbox's default is above the consumer's limit.
    for batch in [None, Some(1), Some(keylane::Config::default().delivery.batch_size)] {
        let group = broker::unused_name();
        consumed_earlier(&effects, "old", &group).await;
        assert_eq!(handled(&topic, &group, &effects, batch).await, ["/a 1", "/b 1", "/b 2"], "{batch:?}");
    }
    effects.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_default_message_of_debezium_is_deduplicated() {
    let _shared = BROKER.read().await;
    let (topic, effects) = (broker::topic_of(1).await, Effects::new().await);
    // The last message uses the header for something else than an event id.
    for (id, body) in [("0", "old"), ("1", "a"), ("1", "a"), ("2", "a"), ("2", "b")] {
        send_raw(&topic, &[("id", &format!("4d47e190-0402-4048-bc2c-89dd54343cd{id}"))], Some(body)).await;
    }
    for batch in [None, Some(1), Some(10)] {
        let group = broker::unused_name();
        consumed_earlier(&effects, &format!("{topic}:0:0"), &group).await;
        assert_eq!(handled(&topic, &group, &effects, batch).await, ["a", "a", "b"], "{batch:?}");
    }
    effects.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn other_bare_ids_are_not_event_ids() {
    let _shared = BROKER.read().await;
    let (topic, effects) = (broker::topic_of(1).await, Effects::new().await);
    for (id, body) in [("42", "on"), ("42", "off"), ("42", "on")] {
        send_raw(&topic, &[("id", id)], Some(body)).await;
    }
    assert_eq!(handled(&topic, &broker::unused_name(), &effects, Some(1)).await, ["on", "off", "on"]);
    effects.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_reused_offset_is_not_a_duplicate() {
    let _shared = BROKER.read().await;
    let (topic, group) = (broker::topic_of(1).await, broker::unused_name());
    let effects = Effects::new().await;
    for body in ["old", "new"] {
        broker::recreate(&topic).await;
        send_raw(&topic, &[], Some(body)).await;
        assert_eq!(handled(&topic, &group, &effects, Some(1)).await, [body]);
    }
    effects.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn large_messages_become_dead_letters() {
    let _shared = BROKER.read().await;
    let (topic, dead) = (broker::topic_of(1).await, broker::topic_of(1).await);
    // The second one fits a topic only when it is compressed.
    let sizes = [1_010_000, 3_000_000];
    for size in sizes {
        send_raw(&topic, &[], Some(&"x".repeat(size))).await;
    }
    send_raw(&topic, &[], Some("end")).await;
    let (handler, mut seen) = Told::new(async |(_, body): Seen| match &*body {
        "end" => Ok(()),
        _ => Err(HandlerError::permanent("rejected")),
    });
    let builder = Consumer::builder(config(&broker::unused_name()));
    let running = builder.topic(&topic, handler).dead_letters(&dead).start().unwrap();
    until_end(&mut seen).await;
    let letters = broker::read(&dead).await;
    assert_eq!(letters.iter().map(|letter| letter.payload().unwrap().len()).collect::<Vec<_>>(), sizes);
    running.shutdown().await;
}

struct Decode(UnboundedSender<(bool, Option<Option<u32>>)>);

impl MessageHandler for Decode {
    async fn handle(&self, message: &Message) -> Result<(), HandlerError> {
        Ok(self.0.send((message.is_tombstone(), message.json().ok()))?)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_tombstone_differs_from_an_empty_payload() {
    let _shared = BROKER.read().await;
    let (topic, group) = (broker::topic_of(1).await, broker::unused_name());
    send_raw(&topic, &[], Some("")).await;
    send_raw(&topic, &[("content-type", "application/cloudevents+json")], None).await;
    let producer = KafkaProducer::new(KafkaConfig::new(broker::address())).unwrap();
    producer.send_tombstone(&topic, &Event::new("1", "deleted", "key", b"7")).await.unwrap();
    let (sender, mut seen) = unbounded_channel();
    let running = Consumer::builder(config(&group)).topic(&topic, Decode(sender)).start().unwrap();
    for expected in [(false, None), (true, Some(None)), (true, Some(None))] {
        assert_eq!(bounded(seen.recv()).await, Some(expected));
    }
    running.shutdown().await;
}
