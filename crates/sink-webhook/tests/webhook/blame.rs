//! Trouble with one record, URL or connection stays there.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use keylane::{RetryPolicy, Signal};
use keylane_webhook::{Route, Template, WebhookSink};
use tokio::net::TcpSocket;

use crate::{
    server::{Answer, Server, answer},
    stage::{Stage, config},
};

fn status(code: u16) -> Answer {
    answer(code).body("".into()).ok()
}

fn events(keys: impl IntoIterator<Item = impl ToString>) -> Vec<(String, String)> {
    keys.into_iter().map(|key| (key.to_string(), key.to_string())).collect()
}

async fn stage(route: Route) -> Stage {
    Stage::of(WebhookSink::new(config().timeout(Duration::from_secs(1))).unwrap().route(route)).await
}

/// Waits for a failed attempt that will be retried. Returns its key, whether it counts, and its error.
async fn retried(stage: &mut Stage) -> (String, bool, String) {
    stage.until(|signal| matches!(signal, Signal::AttemptFailed { .. } | Signal::RecordFailed { .. })).await;
    match stage.seen.last().unwrap() {
        Signal::AttemptFailed { lane, attempts, error, .. } => {
            (lane.key.to_string(), attempts.is_some(), error.clone())
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_409_is_retried() {
    let calls = AtomicUsize::new(0);
    let server =
        Server::start(move |_| status(if calls.fetch_add(1, Relaxed) == 0 { 409 } else { 200 })).await;
    let mut stage = stage(Route::to(server.url("/"))).await;
    stage.schedule(["1", "2"].map(|body| ("a".to_owned(), body.to_owned()))).await;
    assert!(retried(&mut stage).await.1, "the attempt counts");
    for body in ["1", "1", "2"] {
        assert_eq!(server.next().await.body(), body);
    }
    stage.end().await;
}

/// An idempotency layer answers so while the first request is in progress, which can outlast all retries.
#[tokio::test]
async fn a_409_that_asks_for_a_delay_costs_no_attempt_and_delays_no_other_key() {
    let server = Server::start(|got| match got.body() {
        "running" => answer(409).header("retry-after", "600").body("".into()).ok(),
        _ => status(200),
    })
    .await;
    let mut stage = stage(Route::to(server.url("/"))).await;
    stage.schedule(events(["running"])).await;
    assert!(!retried(&mut stage).await.1, "no attempt counts");
    stage.schedule(events(["other"])).await;
    assert_eq!([server.next().await.body(), server.next().await.body()], ["running", "other"]);
    stage.end().await;
}

#[tokio::test]
async fn standard_webhooks_stops_sending_to_a_url_that_is_gone() {
    let server = Server::start(|_| status(410)).await;
    let mut stage = stage(Route::to(server.url("/")).retry(RetryPolicy::standard_webhooks())).await;
    stage.schedule(events(["a"])).await;
    assert!(stage.failure().await.contains("returned 410"));
    stage.schedule(events(["b"])).await;
    let (_, counts, error) = retried(&mut stage).await;
    assert!(!counts && error.contains("returned 410"), "{error}");
    assert_eq!(server.rest().await, ["a"]);
    stage.end().await;
}

#[tokio::test]
async fn retry_after_pauses_one_url_and_not_its_host() {
    let server = Server::start(|got| match got.body() {
        "busy" => answer(429).header("retry-after", "600").body("".into()).ok(),
        _ => status(200),
    })
    .await;
    let mut stage = stage(Route::to_template(Template::parse(&server.url("/{key}")).unwrap())).await;
    stage.schedule(events(["busy"])).await;
    retried(&mut stage).await;
    stage.schedule(events(["idle"])).await;
    assert_eq!([server.next().await.body(), server.next().await.body()], ["busy", "idle"]);
    stage.end().await;
}

#[tokio::test]
async fn a_record_that_always_times_out_uses_up_its_retries_and_delays_no_other() {
    let server = Server::start(|got| status(200).filter(|_| got.body() != "poison")).await;
    let mut stage =
        stage(Route::to(server.url("/")).retry(RetryPolicy::fixed(Duration::ZERO).max_retries(1))).await;
    stage.schedule(events(["poison"])).await;
    assert!(!retried(&mut stage).await.1, "the endpoint may be down");
    stage.schedule(events(0..20)).await;
    let (key, counts, error) = loop {
        let failed = retried(&mut stage).await;
        if failed.0 != "poison" || failed.1 {
            break failed;
        }
    };
    assert_eq!((&*key, counts), ("poison", true), "{error}");
    // Each attempt that counts needs evidence of its own.
    stage.schedule(events([20])).await;
    assert!(stage.failure().await.contains("did not respond"));
    assert_eq!(server.rest().await.iter().filter(|body| *body != "poison").count(), 21);
    stage.end().await;
}

#[tokio::test]
async fn a_record_that_always_gets_a_502_delays_no_other() {
    let server = Server::start(|got| status(if got.body() == "poison" { 502 } else { 200 })).await;
    let sink = WebhookSink::new(config().retry_after(Duration::from_secs(600))).unwrap();
    let mut stage = Stage::of(sink.route(Route::to(server.url("/")))).await;
    stage.schedule(events(["poison"])).await;
    retried(&mut stage).await;
    stage.schedule(events(["other"])).await;
    assert_eq!([server.next().await.body(), server.next().await.body()], ["poison", "other"]);
    stage.end().await;
}

#[tokio::test]
async fn every_record_of_an_outage_has_the_real_error() {
    // A bound socket refuses connections, and keeps its port from other tests.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let mut stage = stage(Route::to(format!("http://{}/", socket.local_addr().unwrap()))).await;
    stage.schedule(events(0..4)).await;
    for _ in 0..20 {
        let (_, counts, error) = retried(&mut stage).await;
        assert!(!counts && error.contains("Connection refused"), "{error}");
    }
    stage.end().await;
}

#[tokio::test]
async fn a_route_chooses_which_statuses_are_retried() {
    let server = Server::start(|got| status(got.body().parse().unwrap())).await;
    let mut stage = stage(Route::to(server.url("/")).retry_statuses([400]).reject_statuses([503])).await;
    stage.schedule(events([400])).await;
    assert!(retried(&mut stage).await.1);
    stage.schedule(events([503])).await;
    assert!(stage.failure().await.contains("returned 503"));
    stage.end().await;
}

#[tokio::test]
async fn an_outage_of_the_only_url_opens_the_circuit_and_fails_nothing() {
    let calls = AtomicUsize::new(0);
    let server =
        Server::start(move |_| status(if calls.fetch_add(1, Relaxed) < 10 { 500 } else { 200 })).await;
    let sink = WebhookSink::new(config().concurrency(1)).unwrap();
    let mut stage = Stage::of(sink.route(Route::to(server.url("/")))).await;
    stage.schedule(events(0..40)).await;
    stage.until(|signal| matches!(signal, Signal::CircuitOpened { .. })).await;
    stage.until_idle().await;
    assert_eq!((stage.counted_retries(), server.rest().await.len()), (9, 50));
    stage.end().await;
}
