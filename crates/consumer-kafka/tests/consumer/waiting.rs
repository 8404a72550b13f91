//! What flows past a message that waits for evidence, and what is reported when nothing can.

use std::time::Duration;

use keylane_consumer::{HandlerError, RetryPolicy};

use crate::{
    breaker::with_breaker,
    broker,
    scene::{Scene, Script, reasons},
    stage::{skip_seconds, until},
};

const HOUR: Duration = Duration::from_secs(3600);

/// The message `waits` is not retried within the test.
fn script() -> Script {
    Script::new(|message| match message.event_id() {
        "waits" => Err(HandlerError::unavailable(HOUR)),
        _ => Ok(()),
    })
}

/// The message `waits`, further ones of its key, and then those of other keys.
fn backlog(behind: usize, others: usize) -> impl Iterator<Item = String> {
    let behind = (0..behind).map(|n| format!("waits/{n}"));
    ["waits".to_owned()].into_iter().chain(behind).chain((0..others).map(|n| n.to_string()))
}

/// The waiting key takes more than half of each limit, so the partition must not wait for half of it to be free.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn finished_messages_do_not_fill_a_partition() {
    let (scene, script) = (Scene::new().await, script());
    scene.send(backlog(80, 4000)).await;
    let builder = scene.builder(|config| with_breaker(config).max_ahead(100).queue_bytes(64 << 10));
    let running = builder.topic(&scene.topic, script.clone()).start().unwrap();
    until(|| script.handled().len() == 4000).await;
    skip_seconds(60).await;
    assert!(!reasons(&running).contains(&"partition_full".into()));
    running.shutdown().await;
    assert!(script.handled().iter().all(|name| !name.starts_with("waits")));
    assert_eq!(broker::committed(&scene.topic, &scene.group).await, 0);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_partition_that_holds_the_memory_pauses_alone() {
    let (scene, topic, script) = (Scene::new().await, broker::topic_of(2).await, script());
    let message = |partition: u8, id| (format!("partition-{partition}"), id, "x".repeat(10_000));
    broker::send(&topic, backlog(200, 0).map(|id| message(0, id))).await;
    let builder = scene.builder(|config| with_breaker(config).queue_bytes(256 << 10));
    let running = builder.topic(&topic, script.clone()).start().unwrap();
    until(|| script.failures() > 0).await;
    for round in 1..=3 {
        broker::send(&topic, (0..50).map(|n| message(1, format!("{round}-{n}")))).await;
        until(|| script.handled().len() == round * 50).await;
    }
    skip_seconds(60).await;
    assert!(reasons(&running).contains(&"partition_full".into()));
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_full_partition_is_reported_and_a_higher_limit_frees_it() {
    let (scene, script) = (Scene::new().await, script());
    scene.send(backlog(1000, 20)).await;
    let start = |limit| {
        let builder = scene.builder(|config| with_breaker(config).max_ahead(limit));
        builder.topic(&scene.topic, script.clone()).start().unwrap()
    };
    let running = start(10);
    until(|| script.failures() > 0 && running.health().ready).await;
    skip_seconds(10).await;
    assert_eq!(reasons(&running), [""; 0], "a short outage is not worth an alert");
    skip_seconds(40).await;
    assert_eq!((reasons(&running), script.handled().len()), (vec!["partition_full".into()], 0));
    running.shutdown().await;
    let _running = start(2000);
    until(|| script.handled().len() == 20).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn unless_target_works_finds_evidence_beyond_max_ahead_without_a_breaker() {
    let scene = Scene::new().await;
    scene.send(backlog(0, 1000)).await;
    let script = Script::new(|message| match message.event_id() {
        "waits" => Err(HandlerError::unavailable(Duration::from_millis(100)).unless_target_works()),
        _ => Ok(()),
    });
    let retry = RetryPolicy::fixed(Duration::from_millis(100)).max_retries(100);
    let builder = scene.builder(|config| config.max_ahead(10).retry(retry));
    let _running = builder.topic(&scene.topic, script.clone()).start().unwrap();
    until(|| script.handled().len() == 1000).await;
}
