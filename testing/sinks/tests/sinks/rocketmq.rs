//! Tags, keys, message groups and topic types.

use std::time::{Duration, UNIX_EPOCH};

use keylane::RawEvent;
use keylane_rocketmq::{RocketMqSink, Route, SendError, SinkConfig, Template};
use keylane_sink_tests::{
    Destination, TRACE_ID, Worker, assert_complete, handler, numbered,
    rocketmq::{Topic, admin, broker},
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
        assert_eq!(fields, [tag, &format!("{} order:7", ids[at]), TRACE_ID, "order:7"]);
        let born = UNIX_EPOCH + Duration::from_millis(messages[at].headers["bornTimestamp"].parse().unwrap());
        assert!(born.elapsed().unwrap() < Duration::from_secs(3600), "{born:?}");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_normal_topic_needs_an_unordered_sink() {
    let (_lock, to) = (shared("rocketmq").await, Topic::of_type("NORMAL").await);
    for (broker, failures) in [(broker(), 1), (broker().unordered(), 0)] {
        let sink = RocketMqSink::new(broker, SinkConfig::default()).unwrap();
        assert_eq!(sink.probe(&[&to.0]).await.unwrap()[0].is_ok(), failures == 0);
        let worker = Worker::start(handler(sink, [Route::to(to.target()).without_circuit_breaker()])).await;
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
    let (worker, keys) = (worker::<Topic>([Route::to(to.target())]).await, ["a\tb\u{1}%20", "a\u{85}b"]);
    worker.schedule(keys.map(|key| RawEvent::new("placed", key, "0"))).await;
    worker.drain().await;
    let messages = to.read().await;
    for key in keys {
        let message = messages.iter().find(|message| message.received().key.as_deref() == Some(key));
        assert_eq!(message.unwrap().headers["__SHARDINGKEY"].len(), 32);
    }
}

/// The proxy would move keys to other queues, where they overtake their earlier messages.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn nothing_is_sent_while_a_topic_has_fewer_queues() {
    let (_lock, to) = (shared("rocketmq").await, Topic::create().await);
    let worker = worker::<Topic>([Route::to(to.target())]).await;
    worker.schedule(numbered(8, 0..1)).await;
    worker.until_backlog(0).await;
    to.resize(2, "-p 6").await;
    // The proxy caches routes.
    let observer = RocketMqSink::new(broker(), SinkConfig::default()).unwrap();
    let is_shrunk = async {
        while observer.probe(&[&to.0]).await.unwrap()[0].as_deref() != Ok("2 FIFO queues") {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), is_shrunk).await.unwrap();
    worker.schedule(numbered(8, 1..2)).await;
    tokio::select! {
        () = worker.until_unavailable() => {}
        () = worker.until_backlog(0) => {}
    }
    assert_eq!(worker.backlog().await, 8);
    to.update("-p 6").await;
    worker.drain().await;
    assert_complete(&to.read().await, 8, 2);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_user_of_one_topic_passes_the_check_and_is_denied_others() {
    let (_lock, to, other) = (shared("rocketmq").await, Topic::create().await, Topic::create().await);
    let user = &to.0;
    admin(&format!("createUser -c DefaultCluster -u {user} -p secret -t Normal")).await;
    admin(&format!("createAcl -c DefaultCluster -s User:{user} -r Topic:{user} -a Pub -d Allow")).await;
    let sink = RocketMqSink::new(broker().credentials(user, "secret"), SinkConfig::default()).unwrap();
    let found = sink.probe(&[&to.0, &other.0]).await.unwrap();
    assert!(matches!(found[..], [Ok(_), Err(SendError::Failed(_))]), "{found:?}");
    let routes =
        [Route::to(other.target()).events(["astray"]).without_circuit_breaker(), Route::to(to.target())];
    let worker = Worker::start(handler(sink, routes)).await;
    worker.schedule(numbered(1, 0..1).chain([RawEvent::new("astray", "other", "0")])).await;
    let failures = worker.finish(0).await;
    assert!(failures.len() == 1 && failures[0].contains("no permission"), "{failures:?}");
    assert_complete(&to.read().await, 1, 1);
}
