//! Tags, keys, message groups and topic types.

use keylane::RawEvent;
use keylane_rocketmq::{RocketMqSink, Route, SinkConfig, Template};
use keylane_sink_tests::{
    Destination, TRACE_ID, Worker, assert_complete, handler, numbered,
    rocketmq::{Topic, broker},
    shared,
};

use crate::contract::worker;

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_message_has_its_tag_keys_trace_id_and_group() {
    let (_lock, to) = (shared("rocketmq").await, Topic::create().await);
    let tagged =
        Route::to_template(Template::parse(&format!("{}:of-{{key}}", to.0)).unwrap()).events(["paid"]);
    let worker = worker::<Topic>([tagged, Route::to(to.target())]).await;
    let ids = worker.schedule(["placed", "paid"].map(|kind| RawEvent::new(kind, "order:7", "0"))).await;
    worker.drain().await;
    let messages = to.read().await;
    for (at, tag) in ["placed", "of-order:7"].into_iter().enumerate() {
        let fields = ["TAGS", "KEYS", "traceId", "__SHARDINGKEY"].map(|name| &*messages[at].headers[name]);
        assert_eq!(fields, [tag, &ids[at], TRACE_ID, "order:7"]);
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_normal_topic_needs_an_unordered_sink() {
    let (_lock, to) = (shared("rocketmq").await, Topic::of_type("NORMAL").await);
    for (broker, failures) in [(broker(), 1), (broker().unordered(), 0)] {
        let sink = RocketMqSink::new(broker, SinkConfig::default()).unwrap();
        assert_eq!(sink.probe(&[&to.0]).await.unwrap()[0].is_ok(), failures == 0);
        let worker = Worker::start(handler(sink, [Route::to(to.target())])).await;
        worker.schedule(numbered(1, 0..1)).await;
        assert_eq!(worker.finish(0).await.len(), failures);
    }
    assert_complete(&to.read().await, 1, 1);
}

/// A topic looks like this while its brokers are down or being drained.
async fn waits_until_writable(to: Topic) {
    let worker = worker::<Topic>([Route::to(to.target())]).await;
    worker.schedule(numbered(1, 0..1)).await;
    worker.until_unavailable().await;
    to.update("-p 6 -a +message.type=FIFO").await;
    worker.drain().await;
    assert_complete(&to.read().await, 1, 1);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn an_unknown_topic_is_an_outage() {
    let _lock = shared("rocketmq").await;
    waits_until_writable(Topic::missing()).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_topic_without_writable_queues_is_an_outage() {
    let (_lock, to) = (shared("rocketmq").await, Topic::missing());
    to.update("-p 4 -a +message.type=FIFO").await;
    waits_until_writable(to).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_key_with_control_characters_arrives_intact() {
    let (_lock, to) = (shared("rocketmq").await, Topic::create().await);
    let (worker, key) = (worker::<Topic>([Route::to(to.target())]).await, "a\tb\u{1}%20");
    worker.schedule([RawEvent::new("placed", key, "0")]).await;
    worker.drain().await;
    let message = to.read().await.remove(0);
    assert_eq!(message.received().key.as_deref(), Some(key));
    assert_eq!(message.headers["__SHARDINGKEY"].len(), 32);
}
