//! Returned messages, protocol limits and resource alarms.

use std::time::Duration;

use keylane::{RawEvent, ScheduleOptions};
use keylane_message::{Route, Template};
use keylane_rabbitmq::{RabbitMq, RabbitMqSink, SinkConfig};
use keylane_sink_tests::{
    Destination, Worker, assert_complete, exclusive, handler, numbered,
    rabbitmq::{Queue, channel, control},
    shared,
};
use lapin::{
    options::QueueDeclareOptions,
    types::{AMQPValue, FieldTable},
};

use crate::contract::worker;

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn another_queue_of_the_exchange_is_no_evidence() {
    let (_lock, to) = (shared("rabbitmq").await, Queue::create().await);
    let worker = worker::<Queue>([Route::to(to.target())]).await;
    worker.schedule([RawEvent::new("order.placed", "unbound.1", "0")]).await;
    for number in 0..3 {
        worker.schedule(numbered(1, number..number + 1)).await;
        worker.until_backlog(1).await;
        worker.until_unavailable().await;
        assert_eq!(worker.failures().first(), None);
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn exactly_the_unroutable_messages_fail() {
    let (_lock, to) = (shared("rabbitmq").await, Queue::create().await);
    let worker = worker::<Queue>([Route::to(to.target()).without_circuit_breaker()]).await;
    let unroutable = (0..).map(|key| RawEvent::new("order.placed", format!("unbound.{key}"), "0"));
    worker.schedule(numbered(1000, 0..1).zip(unroutable).flat_map(<[_; 2]>::from)).await;
    worker.until_failed_beside_traffic(1000).await;
    let failures = worker.finish(0).await;
    assert_eq!(failures.len(), 1000);
    assert_eq!(failures.iter().find(|text| !text.contains("NO_ROUTE") || text.contains("unbound")), None);
    let mut messages = to.read().await;
    messages.retain(|message| message.headers["routing_key"] != "steady");
    assert_complete(&messages, 1000, 1);
}

/// The remedy of the manual for a type without a subscriber.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_queue_without_room_discards_only_its_routing_key() {
    let (_lock, to) = (shared("rabbitmq").await, Queue::create().await);
    let by_type = Route::to(to.target()).key_template(Template::parse("{type}").unwrap());
    let worker = worker::<Queue>([by_type]).await;
    let events = [("order.viewed", "a"), ("placed", "a"), ("order.paid", "b")];
    worker.schedule(events.map(|(record_type, key)| RawEvent::new(record_type, key, "0"))).await;
    worker.until_unavailable().await;
    assert_eq!(worker.backlog().await, 3);
    let (channel, discard) = (channel().await, || format!("{}-discard", to.0).into());
    let mut no_room = FieldTable::default();
    no_room.insert("x-max-length".into(), AMQPValue::LongInt(0));
    channel.queue_declare(discard(), QueueDeclareOptions::durable(), no_room).await.unwrap();
    let (exchange, key) = (to.target().into(), "order.viewed".into());
    channel.queue_bind(discard(), exchange, key, Default::default(), Default::default()).await.unwrap();
    worker.until_backlog(1).await;
    worker.until_unavailable().await;
    assert_eq!((worker.backlog().await, to.read().await.len()), (1, 1));
    assert_eq!(channel.queue_delete(discard(), Default::default()).await.unwrap(), 0);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn an_empty_vhost_is_explained() {
    let (_lock, url) = (shared("rabbitmq").await, keylane_testkit::url("KEYLANE_TEST_RABBITMQ_URL"));
    let server = url.strip_suffix("/%2f").unwrap();
    let probe = async |path: &str, password: &str| {
        let broker = RabbitMq::new(&format!("{server}{path}")).unwrap().credentials("keylane", password);
        let probed = RabbitMqSink::new(broker, SinkConfig::default()).unwrap().probe(&[]).await;
        probed.err().map(|error| error.to_string())
    };
    let error = probe("/", "keylane").await.unwrap();
    assert!(error.contains("empty name") && error.contains("/%2f"), "{error}");
    for (path, password) in [("/other", "keylane"), ("/", "wrong")] {
        assert!(!probe(path, password).await.unwrap().contains("empty name"), "{path}");
    }
    assert_eq!([probe("/%2f", "keylane").await, probe("", "keylane").await], [None, None]);
}

/// The broker expects a list in these headers, and would close the channel.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_header_that_the_broker_cannot_read_is_named_and_fails_only_its_record() {
    let (_lock, to) = (shared("rabbitmq").await, Queue::create().await);
    let worker = worker::<Queue>([Route::to(to.target())]).await;
    for name in ["CC", "BCC"] {
        let event = RawEvent::new("order.placed", name, "0");
        worker.schedule_with([event], ScheduleOptions::new().header(name, "hunter2")).await;
    }
    worker.schedule_with(numbered(99, 0..1), ScheduleOptions::new().header("cc", "a")).await;
    worker.until_failed_beside_traffic(2).await;
    let failures = worker.finish(0).await;
    for name in ["header CC", "header BCC"] {
        assert!(failures.iter().any(|text| text.contains(name) && !text.contains("hunter2")), "{failures:?}");
    }
    let mut messages = to.read().await;
    messages.retain(|message| message.headers["routing_key"] != "steady");
    assert_complete(&messages, 99, 1);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_default_exchange_takes_persistent_messages() {
    let (_lock, to) = (shared("rabbitmq").await, Queue::create().await);
    let queue = to.target();
    let worker = worker::<Queue>([Route::to("amq.default").key(move |_| queue.clone())]).await;
    let ids = worker.schedule(numbered(1, 0..1)).await;
    worker.drain().await;
    let headers = to.read().await.remove(0).headers;
    let fields = ["routing_key", "delivery_mode", "message_id", "cloudEvents_id"].map(|name| &*headers[name]);
    assert_eq!(fields, [&*to.0, "2", &ids[0], &ids[0]]);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_record_cannot_select_the_default_exchange() {
    let (_lock, to) = (shared("rabbitmq").await, Queue::create().await);
    let by_type = Route::to_template(Template::parse("{type}").unwrap());
    for route in [by_type, Route::to_by(|record| record.delivery.record_type.to_string())] {
        let worker = worker::<Queue>([route]).await;
        worker.schedule([RawEvent::new("amq.default", to.target(), "0")]).await;
        let failures = worker.finish(0).await;
        assert!(failures.len() == 1 && failures[0].contains("fixed target"), "{failures:?}");
    }
    assert!(to.read().await.is_empty());
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn exchange_and_routing_key_are_templates() {
    let (_lock, to) = (shared("rabbitmq").await, Queue::create().await);
    let [exchange, key] =
        ["keylane-{key}", "{type}-{header.none}x"].map(|text| Template::parse(text).unwrap());
    let worker = worker::<Queue>([Route::to_template(exchange).key_template(key)]).await;
    worker.schedule([RawEvent::new("placed", to.0.strip_prefix("keylane-").unwrap(), "0")]).await;
    worker.drain().await;
    assert_eq!(to.read().await[0].headers["routing_key"], "placed-x");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_full_queue_is_an_outage_that_repeats_the_message_in_its_siblings() {
    let (_lock, to) = (shared("rabbitmq").await, Queue::create().await);
    let (channel, full) = (channel().await, || format!("{}-full", to.0).into());
    let mut limits = FieldTable::default();
    limits.insert("x-max-length".into(), AMQPValue::LongInt(1));
    limits.insert("x-overflow".into(), AMQPValue::LongString("reject-publish".into()));
    channel.queue_declare(full(), Default::default(), limits).await.unwrap();
    channel
        .queue_bind(full(), to.target().into(), "*".into(), Default::default(), Default::default())
        .await
        .unwrap();
    let worker = worker::<Queue>([Route::to(to.target())]).await;
    worker.schedule(numbered(1, 0..3)).await;
    for _ in 0..2 {
        worker.until_unavailable().await;
    }
    assert!(worker.backlog().await >= 2);
    channel.queue_delete(full(), Default::default()).await.unwrap();
    worker.drain().await;
    let messages = to.read().await;
    assert_complete(&messages, 1, 3);
    assert!(messages.len() > 3);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn what_exceeds_the_protocol_fails_with_its_limit() {
    let _lock = shared("rabbitmq").await;
    for (route, cause) in [
        (Route::to("amq.topic").key(|_| "k".repeat(256)), "the routing key has 256 bytes"),
        (Route::to("amq.topic").header("note", "a".repeat(200_000)), "frame_max"),
    ] {
        let worker = worker::<Queue>([route]).await;
        worker.schedule(numbered(1, 0..1)).await;
        let failures = worker.finish(0).await;
        assert!(failures[0].contains(cause), "{failures:?}");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn an_alarm_is_an_outage_that_opens_no_more_connections() {
    let (_lock, to) = (exclusive("rabbitmq").await, Queue::create().await);
    let sink = handler(Queue::sink(Duration::from_secs(2)), [Route::to(to.target())]);
    let worker = Worker::start(sink).await;
    control("set_vm_memory_high_watermark 0").await;
    worker.schedule(numbered(1, 0..10)).await;
    for _ in 0..4 {
        worker.until_unavailable().await;
    }
    let states = control("list_connections state").await;
    control("set_vm_memory_high_watermark absolute 2GB").await;
    assert_eq!(states.matches("blocked").count(), 1, "{states}");
    worker.drain().await;
    assert_complete(&to.read().await, 1, 10);
}

/// Established connections to the broker, by the kernel's table.
fn connections() -> usize {
    let uri: lapin::uri::AMQPUri = keylane_testkit::url("KEYLANE_TEST_RABBITMQ_URL").parse().unwrap();
    std::fs::read_to_string("/proc/net/tcp")
        .unwrap()
        .matches(&format!(":{:04X} 01 ", uri.authority.port))
        .count()
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn an_unresponsive_queue_leaks_no_connections() {
    let (_lock, to) = (exclusive("rabbitmq").await, Queue::create().await);
    let worker = Worker::start(handler(Queue::sink(Duration::from_secs(1)), [Route::to(to.target())])).await;
    control(&format!("eval sys:suspend('%2F_{}').", to.0)).await;
    let before = connections();
    worker.schedule(numbered(1, 0..1)).await;
    for _ in 0..4 {
        worker.until_unavailable().await;
    }
    let after = connections();
    control(&format!("eval sys:resume('%2F_{}').", to.0)).await;
    assert!(after <= before + 1, "{before} connections have become {after}");
    worker.drain().await;
    assert_complete(&to.read().await, 1, 1);
}
