//! A restart behind waiting messages, after which the finished ones come again as duplicates.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use keylane_consumer::{CircuitBreaker, ConsumerConfig, HandlerError, RetryPolicy, Running};

use crate::{
    breaker::with_breaker,
    scene::{Scene, Script, reasons},
    stage::{Effects, until},
};

/// More than it takes to open the circuit.
const WAITING: usize = 12;
/// More than could leave as probes before a test times out.
const DUPLICATES: usize = 3_000;

struct Restart {
    scene: Scene,
    effects: Effects,
}

impl Restart {
    /// Leaves a partition in which all messages but the first few are handled, and none is committed.
    async fn new() -> Self {
        let (scene, effects) = tokio::join!(Scene::new(), Effects::new());
        scene.send((0..WAITING + DUPLICATES).map(|n| n.to_string())).await;
        let (restart, script) = (Self { scene, effects }, rejecting_the_first());
        let patient = RetryPolicy::fixed(Duration::from_secs(60)).max_retries(100);
        let running = restart.start(&script, |config| config.batch_size(100).retry(patient));
        until(|| script.handled().len() >= DUPLICATES).await;
        assert!(running.shutdown().await.graceful);
        restart
    }

    fn start(&self, script: &Script, settings: impl FnOnce(ConsumerConfig) -> ConsumerConfig) -> Running {
        let builder = self.scene.builder(|config| settings(config.concurrency(4)));
        builder.transactional(&self.scene.topic, self.effects.inbox.clone(), script.clone()).start().unwrap()
    }
}

fn rejecting_the_first() -> Script {
    Script::new(
        |message| {
            if message.offset() < WAITING as i64 { Err(HandlerError::new("rejected")) } else { Ok(()) }
        },
    )
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn duplicates_do_not_wait_behind_a_circuit_that_bad_messages_have_opened() {
    let (restart, script) = (Restart::new().await, rejecting_the_first());
    restart.scene.send(["new"]).await;
    let running =
        restart.start(&script, |config| config.circuit_breaker(CircuitBreaker::default()).max_ahead(100));
    until(|| script.handled().contains(&"new".into())).await;
    running.shutdown().await;
    restart.effects.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn in_an_outage_duplicates_are_no_evidence_and_the_circuit_opens_after_them() {
    let (restart, is_up) = (Restart::new().await, Arc::new(AtomicBool::new(false)));
    let has_reached_new = Arc::new(AtomicBool::new(false));
    let script = Script::new({
        let (is_up, has_reached_new) = (Arc::clone(&is_up), Arc::clone(&has_reached_new));
        move |message| {
            has_reached_new.fetch_or(message.event_id().starts_with("new"), SeqCst);
            if is_up.load(SeqCst) { Ok(()) } else { Err(HandlerError::new("connection refused")) }
        }
    });
    restart.scene.send((0..50).map(|n| format!("new-{n}"))).await;
    let running = restart.start(&script, |config| with_breaker(config).max_ahead(100));
    until(|| has_reached_new.load(SeqCst)).await;
    // Enough for every message to use up its retries, if these failures counted.
    let failures = script.failures() + 3 * (WAITING + 50);
    until(|| script.failures() >= failures && reasons(&running).contains(&"target_away".into())).await;
    is_up.store(true, SeqCst);
    restart.scene.until_committed(WAITING + DUPLICATES + 50).await;
    assert_eq!((restart.scene.letters().await, script.handled().len()), (vec![], WAITING + 50));
    running.shutdown().await;
    restart.effects.end().await;
}
