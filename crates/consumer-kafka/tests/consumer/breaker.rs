//! An outage of the handler's target, and bad messages beside it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use keylane::{CircuitBreaker, HandlerError, RetryPolicy};
use keylane_consumer::{ConsumerBuilder, ConsumerConfig, Inbox, Message};
use keylane_testkit::tables::{self, OnMariaDb, OnPostgres, OnSqlite, Target};

use crate::{
    scene::{Scene, Script, reasons},
    stage::{bounded, until},
};

const TICK: Duration = Duration::from_millis(100);

pub(crate) fn with_breaker(config: ConsumerConfig) -> ConsumerConfig {
    let breaker =
        CircuitBreaker::default().probe_interval(TICK).max_probe_interval(2 * TICK).ramp_up(5 * TICK);
    config.circuit_breaker(breaker)
}

/// A handler that follows the rule until the flag is set, and succeeds from then on.
fn until_recovered(rule: fn(&Message) -> Result<(), HandlerError>) -> (Script, Arc<AtomicBool>) {
    let is_up = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_up);
    (Script::new(move |message| if is_up.load(SeqCst) { Ok(()) } else { rule(message) }), flag)
}

fn refused(_: &Message) -> Result<(), HandlerError> {
    Err(HandlerError::new("connection refused"))
}

/// Sends messages of other keys until the condition holds. Returns how many.
async fn traffic_until(scene: &Scene, holds: impl Fn() -> bool) -> usize {
    let mut sent = 0;
    bounded(async {
        while !holds() {
            scene.send([format!("other-{sent}")]).await;
            sent += 1;
        }
    })
    .await;
    sent
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn an_outage_makes_no_dead_letter_and_few_calls() {
    let scene = Scene::new().await;
    let mut names: Vec<_> = (0..900).map(|n| format!("{:03}/{}", n % 300, n / 300)).collect();
    scene.send(&names).await;
    let (script, is_up) = until_recovered(refused);
    let running = scene.builder(with_breaker).topic(&scene.topic, script.clone()).start().unwrap();
    until(|| script.failures() > 60).await;
    until(|| script.failures() >= 300 || reasons(&running).contains(&"target_away".into())).await;
    assert!(script.failures() < 300, "an open circuit tries every key");
    is_up.store(true, SeqCst);
    scene.until_committed(900).await;
    let mut handled = script.handled();
    handled.sort_by_key(|name| name[..3].to_owned());
    names.sort();
    assert_eq!((handled, scene.letters().await), (names, vec![]));
    until(|| reasons(&running).is_empty()).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn in_a_quiet_service_messages_wait_until_max_unavailable() {
    let scene = Scene::new().await;
    scene.send(["a", "b", "c"]).await;
    let limit = 20 * TICK;
    let retry = RetryPolicy::fixed(TICK).max_retries(1).max_unavailable(limit);
    let times = Arc::new(std::sync::Mutex::new(Vec::new()));
    let noted = Arc::clone(&times);
    let script = Script::new(move |message| {
        noted.lock().unwrap().push(tokio::time::Instant::now());
        refused(message)
    });
    let builder = scene.builder(|config| with_breaker(config).retry(retry));
    let _running = builder.topic(&scene.topic, script).start().unwrap();
    scene.until_committed(3).await;
    assert!(times.lock().unwrap()[0].elapsed() >= limit);
    assert_eq!(scene.letters().await.len(), 3);
}

/// A partition that paused behind the bad message would leave it without evidence.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_bad_message_ends_although_its_partition_is_at_max_ahead() {
    let scene = Scene::new().await;
    scene.send((0..1000).map(|n| n.to_string()).chain(["0/next".into()])).await;
    let script = Script::new(|message| if message.event_id() == "0" { refused(message) } else { Ok(()) });
    let retry = RetryPolicy::fixed(5 * TICK).max_retries(3);
    let builder = scene.builder(|config| with_breaker(config).max_ahead(50).retry(retry));
    let _running = builder.topic(&scene.topic, script.clone()).start().unwrap();
    // The backlog may be finished before the first retry.
    let sent = traffic_until(&scene, || script.handled().contains(&"0/next".into())).await;
    scene.until_committed(1001 + sent).await;
    assert_eq!(scene.letters().await, ["0"]);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn many_bad_messages_do_not_hold_up_sound_ones() {
    let scene = Scene::new().await;
    scene.send((0..100).map(|n| format!("bad-{n}"))).await;
    let script = Script::new(|message| if message.offset() < 100 { refused(message) } else { Ok(()) });
    let _running = scene.builder(with_breaker).topic(&scene.topic, script.clone()).start().unwrap();
    until(|| script.failures() >= 10).await;
    scene.send((0..50).map(|n| format!("sound-{n}"))).await;
    until(|| script.handled().len() == 50).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn unless_target_works_counts_once_other_calls_succeed() {
    let scene = Scene::new().await;
    scene.send(["bad/1", "bad/2"]).await;
    let script = Script::new(|message| match message.event_id() {
        "bad/1" => Err(HandlerError::unavailable(TICK).unless_target_works()),
        _ => Ok(()),
    });
    let _running = scene.builder(|config| config).topic(&scene.topic, script.clone()).start().unwrap();
    until(|| script.failures() > 5).await;
    traffic_until(&scene, || script.handled().contains(&"bad/2".into())).await;
    assert_eq!(scene.letters().await, ["bad/1"]);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn other_destinations_and_calls_that_send_nothing_are_no_evidence() {
    let by_tenant = |message: &Message| {
        let is_down = message.key() == Some("down");
        message.sends_to(if is_down { "one tenant" } else { "another" })?;
        if is_down { refused(message) } else { Ok(()) }
    };
    let filtering = |message: &Message| {
        if message.key() == Some("down") {
            return refused(message);
        }
        message.sends_nothing();
        Ok(())
    };
    for (script, is_up) in [until_recovered(by_tenant), until_recovered(filtering)] {
        let scene = Scene::new().await;
        scene.send(["down"]).await;
        let _running = scene.builder(with_breaker).topic(&scene.topic, script.clone()).start().unwrap();
        until(|| script.failures() > 0).await;
        let sent = traffic_until(&scene, || script.handled().len() > 8).await;
        is_up.store(true, SeqCst);
        scene.until_committed(sent + 1).await;
        assert_eq!(scene.letters().await, [""; 0]);
    }
}

async fn the_next_member_continues_the_wait<T: Target>(is_claimed: bool) {
    let (scene, prefix) = (Scene::new().await, tables::prefix("tw"));
    let pool = T::open(&prefix, "READ COMMITTED").await.unwrap();
    let inbox = Inbox::builder(pool.clone()).table_prefix(&*prefix).build().unwrap();
    inbox.migrate().await.unwrap();
    let (script, is_up) = until_recovered(refused);
    let add = if is_claimed { ConsumerBuilder::claimed } else { ConsumerBuilder::transactional };
    let start =
        || add(scene.builder(with_breaker), &scene.topic, inbox.clone(), script.clone()).start().unwrap();
    scene.send(["old"]).await;
    let first = start();
    until(|| script.failures() > 0).await;
    first.shutdown().await;
    let backdate = format!("UPDATE {{}}message SET received_at = {}", tables::past::<T::Db>());
    tables::execute(&pool, &prefix, &backdate).await.unwrap();
    scene.send(["new"]).await;
    let _second = start();
    scene.until_committed(1).await;
    is_up.store(true, SeqCst);
    scene.until_committed(2).await;
    assert_eq!(scene.letters().await, ["old"]);
    tables::end(&pool, &prefix, &["message", "meta"]).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn with_an_inbox_a_restart_does_not_extend_max_unavailable() {
    tokio::join!(
        the_next_member_continues_the_wait::<OnPostgres>(false),
        the_next_member_continues_the_wait::<OnMariaDb>(true),
        the_next_member_continues_the_wait::<OnSqlite>(false),
    );
}
