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
