//! Each URL has its own evidence and circuit, and each host its share of the requests.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use keylane::{
    Record, RetryPolicy, Signal,
    admin::{Filter, Stage as State, Status},
};
use keylane_webhook::{Route, WebhookSink};
use tokio::time::sleep;

use crate::{
    server::{Server, answer},
    stage::{Stage, config},
};

async fn answering(status: u16) -> Server {
    Server::start(move |_| answer(status).body("".into()).ok()).await
}

fn events(name: &str, count: usize) -> impl Iterator<Item = (String, String)> {
    (0..count).map(move |number| (format!("{name}-{number}"), name.to_owned()))
}

/// A route for the records with this body, whose retries take no time.
fn route(url: String, body: &'static str) -> Route {
    let is_for = move |record: &Record| record.payload == body.as_bytes();
    Route::to(url).when(is_for).retry(RetryPolicy::fixed(Duration::from_millis(10)))
}

/// Schedules other records for long enough that a failing one could use up its retries several times over.
async fn keep_busy(stage: &mut Stage, name: &str) {
    for _ in 0..40 {
        stage.schedule(events(name, 1)).await;
        sleep(Duration::from_millis(50)).await;
    }
    stage.schedule(events("last", 1)).await;
    stage.until(|signal| matches!(signal, Signal::RecordFailed { .. })).await;
}

/// The record that `keep_busy` schedules last, and that fails at once.
fn last(server: &Server) -> Route {
    route(server.url("/last"), "last")
        .body("text/plain", keylane_webhook::BodyVersion::None, |_| Err("the last record".into()))
}

fn first_failure(stage: &Stage) -> &str {
    let Some(Signal::RecordFailed { error, .. }) = stage.seen.last() else {
        panic!("{:?}", stage.seen.last())
    };
    error
}

#[tokio::test]
async fn a_record_that_is_filtered_out_is_no_evidence() {
    let server = answering(500).await;
    let sink = WebhookSink::new(config()).unwrap().route(route(server.url("/last"), "sent"));
    let mut stage = Stage::of(sink.route(last(&server))).await;
    stage.schedule(events("sent", 3)).await;
    keep_busy(&mut stage, "filtered").await;
    assert!(first_failure(&stage).contains("the last record"), "{}", first_failure(&stage));
    stage.end().await;
}

#[tokio::test]
async fn one_url_is_no_evidence_for_another_and_has_its_own_circuit() {
    let (down, up) = (answering(500).await, answering(200).await);
    let sink = WebhookSink::new(config()).unwrap().route(route(down.url("/"), "down"));
    let mut stage = Stage::of(sink.route(route(up.url("/"), "up")).route(last(&up))).await;
    stage.schedule(events("down", 300)).await;
    keep_busy(&mut stage, "up").await;
    assert!(first_failure(&stage).contains("the last record"), "{}", first_failure(&stage));
    for _ in 0..40 {
        up.next().await;
    }
    let calls = down.rest().await.len();
    assert!(calls < 200, "{calls} requests");
    stage.end().await;
}

#[tokio::test]
async fn a_host_that_hangs_leaves_requests_to_other_hosts() {
    let (slow, fast) = (Server::start(|_| None).await, answering(200).await);
    let sink = WebhookSink::new(config().timeout(Duration::from_secs(20))).unwrap();
    let mut stage =
        Stage::of(sink.route(route(slow.url("/"), "slow")).route(route(fast.url("/"), "fast"))).await;
    stage.schedule(events("slow", 200).chain(events("fast", 1))).await;
    fast.next().await;
    stage.until(|signal| matches!(signal, Signal::Settled { .. })).await;
    let has_timed_out = |signal: &Signal| matches!(signal, Signal::AttemptFailed { error, .. } if error.contains("did not respond"));
    assert!(!stage.seen.iter().any(has_timed_out), "the other host has waited for a timeout");
    assert_eq!(slow.rest().await.len(), 24);
}

#[tokio::test]
async fn records_that_wait_for_their_turn_are_pending() {
    let slow = Server::start(|_| None).await;
    let sink = WebhookSink::new(config().timeout(Duration::from_secs(20))).unwrap();
    let other = route("http://127.0.0.1:1/".to_owned(), "never");
    let mut stage = Stage::of(sink.route(route(slow.url("/"), "slow")).route(other)).await;
    stage.schedule(events("slow", 200)).await;
    let admin = stage.outbox.admin();
    while admin.counts().await.unwrap().of(Status::Delayed) < 150 {
        stage.until(|signal| matches!(signal, Signal::Settled { .. })).await;
    }
    let overview = admin.overview().await.unwrap();
    assert_eq!((overview.backlog.pending.value, overview.backlog.retrying.value), (200, 0));
    assert_eq!(overview.alarms, []);
    assert!(admin.records(State::Retrying, &Filter::all(), 0, 10).await.unwrap().items.is_empty());
    assert!(!stage.seen.iter().any(|signal| matches!(signal, Signal::AttemptFailed { .. })));
}

#[tokio::test]
async fn pacing_by_429_raises_no_outage_alarm() {
    let calls = AtomicUsize::new(0);
    let server = Server::start(move |_| match calls.fetch_add(1, Relaxed) {
        5 | 30 => answer(429).header("retry-after", "2").body("".into()).ok(),
        _ => answer(200).body("".into()).ok(),
    })
    .await;
    let mut stage =
        Stage::of(WebhookSink::new(config().concurrency(1)).unwrap().route(Route::to(server.url("/")))).await;
    stage.schedule(events("order", 60)).await;
    stage.until_idle().await;
    assert!(!stage.seen.iter().any(|signal| matches!(signal, Signal::CircuitOpened { .. })));
    stage.end().await;
}

/// `KeylaneOutage` is critical for `circuit_open`, whatever else the handler delivers.
#[tokio::test]
async fn only_a_circuit_that_stops_the_whole_sink_is_reported_as_open() {
    use keylane::{
        admin::StallCause,
        health::{Degradation, HealthState},
    };
    let (down, up) = (answering(503).await, answering(200).await);
    let alone = || WebhookSink::new(config()).unwrap().route(route(down.url("/"), "down"));
    let one_of_two = alone().route(route(up.url("/"), "up"));
    for (sink, expected) in [(alone(), StallCause::CircuitOpen), (one_of_two, StallCause::TargetUnavailable)]
    {
        let mut stage = Stage::of(sink).await;
        stage.schedule(events("down", 30)).await;
        stage.until(|signal| matches!(signal, Signal::CircuitOpened { .. })).await;
        let HealthState::Degraded(reasons) = stage.running.health().state else { panic!("it is healthy") };
        let causes = reasons.into_iter().filter_map(|reason| match reason {
            Degradation::Stalled(stall) => Some(stall.cause),
            _ => None,
        });
        assert_eq!(Vec::from_iter(causes), [expected]);
        stage.end().await;
    }
}
