//! A dead letter stays dead until an operator replays it.

use std::time::Duration;

use keylane_consumer::{ConsumerBuilder, HandlerError, Inbox, RetryPolicy};
use keylane_testkit::tables::{self, OnMariaDb, OnPostgres, OnSqlite, Target};

use crate::{
    broker,
    scene::{Scene, Script, reasons},
    stage::{Effects, until},
};

/// Rejects `key/1`, and keeps `slow` from being committed.
fn buggy() -> Script {
    Script::new(|message| match message.event_id() {
        "slow" => Err(HandlerError::unavailable(Duration::from_secs(1))),
        "key/1" => Err(HandlerError::permanent("no such account")),
        _ => Ok(()),
    })
}

/// Copies the first dead letter to its topic, with its headers.
async fn send_back(scene: &Scene) {
    let headers = broker::headers(&broker::read(&scene.dead).await[0]);
    let headers: Vec<_> = headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    broker::send_raw(&scene.topic, &headers, Some("key/1")).await;
}

async fn only_a_replay_revives<T: Target>(is_claimed: bool) {
    let (scene, prefix) = (Scene::new().await, tables::prefix("tr"));
    let pool = T::open(&prefix, "REPEATABLE READ").await.unwrap();
    let inbox = Inbox::builder(pool).table_prefix(&*prefix).build().unwrap();
    inbox.migrate().await.unwrap();
    let start = |script: &Script| {
        let add = if is_claimed { ConsumerBuilder::claimed } else { ConsumerBuilder::transactional };
        add(scene.builder(|config| config.batch_size(3)), &scene.topic, inbox.clone(), script.clone())
            .start()
            .unwrap()
    };
    scene.send(["slow", "key/1", "key/2"]).await;
    let (buggy, fixed) = (buggy(), Script::accepting());
    let running = start(&buggy);
    until(|| buggy.handled().contains(&"key/2".into())).await;
    // This replay comes too early, and becomes a dead letter too.
    send_back(&scene).await;
    scene.send(["key/3"]).await;
    until(|| buggy.handled().contains(&"key/3".into())).await;
    running.shutdown().await;
    assert_eq!(inbox.overview().await.unwrap()[0].failed, 2);

    // Kafka redelivers everything, and the relay repeats the first event.
    scene.send(["key/1", "key/4"]).await;
    let _running = start(&fixed);
    scene.until_committed(7).await;
    let of_key = || fixed.handled().into_iter().filter(|name| name != "slow").collect::<Vec<_>>();
    assert_eq!(of_key(), ["key/4"]);
    send_back(&scene).await;
    send_back(&scene).await;
    scene.until_committed(9).await;
    assert_eq!(of_key(), ["key/4", "key/1"]);
    assert_eq!(scene.letters().await, ["key/1", "key/1"]);
    tables::end(inbox.pool(), &prefix, &["message", "meta"]).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_redelivery_does_not_revive_a_dead_letter_and_a_replay_does() {
    for is_claimed in [false, true] {
        tokio::join!(
            only_a_replay_revives::<OnPostgres>(is_claimed),
            only_a_replay_revives::<OnMariaDb>(is_claimed),
            only_a_replay_revives::<OnSqlite>(is_claimed),
        );
    }
}

/// The id of the mark is a stored format. Never change it here.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_mark_stored_by_0_1_4_keeps_its_letter_dead() {
    let (scene, prefix, script) = (Scene::new().await, tables::prefix("tr"), Script::accepting());
    let pool = OnSqlite::open(&prefix, "REPEATABLE READ").await.unwrap();
    let inbox = Inbox::builder(pool).table_prefix(&*prefix).build().unwrap();
    inbox.migrate().await.unwrap();
    let digest = xxhash_rust::xxh3::xxh3_128(format!("{}\0key/1\0/test", scene.topic).as_bytes());
    let mark = format!("!dead-letter:{digest:032x}");
    inbox.write_failure(&mark, &scene.group, "key/1", Duration::ZERO).await.unwrap();
    scene.send(["key/1", "key/2"]).await;
    let builder = scene.builder(|config| config).transactional(&scene.topic, inbox.clone(), script.clone());
    let _running = builder.start().unwrap();
    scene.until_committed(2).await;
    assert_eq!(script.handled(), ["key/2"]);
    tables::end(inbox.pool(), &prefix, &["message", "meta"]).await;
}

/// The first handler still fails.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn subscribing_to_the_dead_letters_replays_them_and_never_loops() {
    let (scene, effects) = (Scene::new().await, Effects::new().await);
    let start = |script: &Script| {
        let delay = Duration::from_millis(100);
        let builder = scene.builder(|config| config.retry(RetryPolicy::fixed(delay).max_delay(delay)));
        let builder = builder.transactional(&scene.topic, effects.inbox.clone(), script.clone());
        builder.transactional(&scene.dead, effects.inbox.clone(), script.clone()).start().unwrap()
    };
    scene.send(["key/1", "key/2"]).await;
    let (buggy, fixed) = (buggy(), Script::accepting());
    let running = start(&buggy);
    until(|| buggy.failures() > 5 && buggy.handled() == ["key/2"]).await;
    until(|| reasons(&running) == ["keys_blocked"]).await;
    running.shutdown().await;
    assert_eq!(scene.letters().await, ["key/1"]);
    let running = start(&fixed);
    until(|| fixed.handled() == ["key/1"]).await;
    running.shutdown().await;
    assert_eq!(broker::committed(&scene.dead, &scene.group).await, 1);
    effects.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_forgotten_dead_letter_is_handled_when_it_comes_again() {
    let (scene, effects, script) = (Scene::new().await, Effects::new().await, buggy());
    let builder = scene.builder(|config| config);
    let _running =
        builder.transactional(&scene.topic, effects.inbox.clone(), script.clone()).start().unwrap();
    scene.send(["key/1", "key/1", "key/2"]).await;
    scene.until_committed(3).await;
    assert_eq!(effects.inbox.forget_dead_letters("another group").await.unwrap(), 0);
    assert_eq!(effects.inbox.forget_dead_letters(&scene.group).await.unwrap(), 1);
    scene.send(["key/1", "key/2"]).await;
    scene.until_committed(5).await;
    assert_eq!((script.failures(), script.handled().len()), (2, 1));
    effects.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn each_replay_from_the_outbox_revives_a_dead_letter_once() {
    let (scene, effects, script) = (Scene::new().await, Effects::new().await, buggy());
    scene.send(["key/1"]).await;
    for sequence in ["7", "7", "8"] {
        let event = [
            ("ce_specversion", "1.0"),
            ("ce_id", "key/1"),
            ("ce_source", "/test"),
            ("ce_type", "order.placed"),
        ];
        let replay = [("ce_sequence", sequence), ("keylane-replay", "true")];
        broker::send_raw(&scene.topic, &[&event[..], &replay].concat(), Some("key/1")).await;
    }
    let builder = scene.builder(|config| config);
    let _running =
        builder.transactional(&scene.topic, effects.inbox.clone(), script.clone()).start().unwrap();
    scene.until_committed(4).await;
    assert_eq!(script.failures(), 3);
    effects.end().await;
}
