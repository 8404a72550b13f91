//! Subjects, deduplication and full streams.

use keylane::{Config, RawEvent};
use keylane_message::{Route, Template};
use keylane_nats::{Nats, NatsSink, SinkConfig};
use keylane_sink_tests::{Destination, assert_complete, nats::Stream, numbered, shared};

use crate::contract::worker;

#[test]
fn the_batch_size_of_the_outbox_is_lowered_to_the_limit() {
    let sink =
        |size| NatsSink::new(Nats::new("127.0.0.1:4222").unwrap(), SinkConfig::default().batch_size(size));
    let shown = format!("{:?}", sink(Config::default().delivery.batch_size).unwrap());
    assert!(shown.contains("batch_size: 1000,"), "{shown}");
    assert!(sink(0).unwrap_err().to_string().contains("0 is out of range: use 1 to 1000"));
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_key_stays_one_token_and_headers_are_no_commands() {
    let (_lock, to) = (shared("nats").await, Stream::create().await);
    let subject = Template::parse(&format!("{}.{{type}}.{{key}}.{{header.none}}", to.0)).unwrap();
    let worker = worker::<Stream>([Route::to_template(subject).header("Nats-Rollup", "all")]).await;
    let ids = worker.schedule([RawEvent::new("order.placed", "a.b *>%é", "0")]).await;
    worker.drain().await;
    let headers = to.read().await.remove(0).headers;
    let subject = format!("{}.order.placed.a%2Eb%20%2A%3E%25%C3%A9._", to.0);
    assert_eq!(headers["subject"], subject);
    assert_eq!(headers["Nats-Msg-Id"], format!("{}:{subject}", ids[0]));
    assert!(!headers.contains_key("Nats-Rollup"));
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_full_stream_is_an_outage() {
    let (_lock, to) = (shared("nats").await, Stream::create().await);
    to.limit(3).await;
    let worker = worker::<Stream>([Route::to(to.target())]).await;
    worker.schedule(numbered(2, 0..5)).await;
    worker.until_unavailable().await;
    to.limit(-1).await;
    worker.drain().await;
    assert_complete(&to.read().await, 2, 5);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn what_cannot_be_published_fails_with_its_cause() {
    let (_lock, to) = (shared("nats").await, Stream::create().await);
    for (route, cause) in [
        (Route::to("nowhere").without_circuit_breaker(), "no stream stores the subject nowhere"),
        (Route::to("a".repeat(5000)), "the limit is 2048"),
        (Route::to(to.target()).header("note", "a\r\nb: c"), "line break"),
        (Route::to(to.target()).header("note", "a".repeat(1 << 20)), "max payload"),
    ] {
        let worker = worker::<Stream>([route]).await;
        worker.schedule(numbered(1, 0..1)).await;
        let failures = worker.finish(0).await;
        assert!(failures[0].contains(cause), "{failures:?}");
    }
}
