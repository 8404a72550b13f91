//! Which handler gets a message.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use keylane_consumer::HandlerError;
use rdkafka::{
    message::{Header, OwnedHeaders},
    producer::{FutureProducer, FutureRecord},
};

use crate::{
    broker,
    log::Log,
    scene::{Scene, Script, send},
    stage::{Effects, bounded, until},
};

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn handlers_of_one_topic_get_their_types_in_order_per_key() {
    let (scene, effects) = (Scene::new().await, Effects::new().await);
    for name in ["order.placed", "order.paid", "refund.paid", "order.shipped"] {
        let headers = [("ce_specversion", "1.0"), ("ce_id", name), ("ce_source", "/"), ("ce_type", name)];
        broker::send_raw(&scene.topic, &headers, Some(name)).await;
    }
    broker::send_raw(&scene.topic, &[], Some("no type")).await;
    let has_failed = AtomicBool::new(false);
    let bill =
        Script::new(move |_| has_failed.swap(true, SeqCst).then_some(()).ok_or(HandlerError::new("busy")));
    let billed = bill.clone();
    let track =
        Script::new(move |_| billed.handled().pop().map(drop).ok_or(HandlerError::permanent("too early")));
    let _running = scene
        .builder(|config| config.batch_size(10))
        .transactional(&scene.topic, effects.inbox.clone(), bill.clone().of_type("order.placed"))
        .topic(&scene.topic, track.clone().of_type("order.*"))
        .start()
        .unwrap();
    scene.until_committed(5).await;
    assert_eq!(bill.handled(), ["order.placed"]);
    assert_eq!(track.handled(), ["order.paid", "order.shipped"]);
    assert_eq!(scene.letters().await, [""; 0]);

    let of = |pattern| Script::accepting().of_type(pattern);
    let hidden = scene.builder(|config| config).topic("a", of("order.*")).topic("a", of("order.paid"));
    assert!(hidden.start().unwrap_err().to_string().contains("order.paid"));
    effects.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn an_event_on_two_topics_is_reported_or_reaches_both_handlers() {
    let (log, _guard) = Log::begin();
    let (scene, other, effects) = (Scene::new().await, broker::topic_of(1).await, Effects::new().await);
    let (first, second) = (Script::accepting(), Script::accepting());
    let builder = || {
        let builder = scene.builder(|config| config.batch_size(5));
        let builder = builder.transactional(&scene.topic, effects.inbox.clone(), first.clone());
        builder.claimed(&other, effects.inbox.clone(), second.clone())
    };
    let running = builder().start().unwrap();
    scene.send(["key/1", "key/1"]).await;
    scene.until_committed(2).await;
    assert_eq!(log.lines_with("separate_topics").len(), 0);
    send(&other, ["key/1"]).await;
    bounded(broker::until_committed(&other, &scene.group, 1)).await;
    assert_eq!((second.handled().len(), log.lines_with("separate_topics").len()), (0, 1));
    running.shutdown().await;

    // Earlier versions wrote rows like this one, without a topic.
    effects.inbox.run("key/old", &scene.group, async |_| Ok::<_, String>(())).await.unwrap();
    scene.send(["key/old", "key/1", "key/2", "key/2"]).await;
    send(&other, ["key/old", "key/2", "key/2"]).await;
    let _running = builder().separate_topics().start().unwrap();
    scene.until_committed(6).await;
    bounded(broker::until_committed(&other, &scene.group, 4)).await;
    assert_eq!(first.handled(), ["key/1", "key/2"]);
    assert_eq!(second.handled(), ["key/2"]);
    effects.end().await;
}

/// librdkafka's own interval of five minutes is longer than a test waits.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_topic_that_is_created_late_is_read() {
    let (scene, late, script) = (Scene::new().await, broker::unused_name(), Script::accepting());
    let builder = scene.builder(|config| config).topic(&scene.topic, script.clone());
    let running = builder.topic(&late, script.clone()).start().unwrap();
    until(|| running.health().ready).await;
    broker::shared_topic(&late).await;
    send(&late, ["late"]).await;
    until(|| script.handled() == ["late"]).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn binary_keys_and_headers_can_be_read() {
    const BYTES: &[u8] = &[0xff, 0, 0xfe];
    let scene = Scene::new().await;
    let headers = OwnedHeaders::new().insert(Header { key: "tenant", value: Some(BYTES) });
    let producer: FutureProducer = broker::client().create().unwrap();
    producer
        .send(FutureRecord::to(&scene.topic).key(BYTES).payload("body").headers(headers), None)
        .await
        .unwrap();
    let script = Script::new(|message| {
        assert_eq!(message.raw_key(), Some(BYTES));
        assert_eq!(message.raw_headers().collect::<Vec<_>>(), [("tenant", Some(BYTES))]);
        Ok(())
    });
    let _running = scene.builder(|config| config).topic(&scene.topic, script.clone()).start().unwrap();
    scene.until_committed(1).await;
    assert_eq!(script.handled(), ["body"]);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn each_skipped_type_is_logged_once_up_to_a_limit() {
    let (log, _guard) = Log::begin();
    let (scene, script) = (Scene::new().await, Script::accepting().of_type("order.plced"));
    scene.send(0..20).await;
    let running = scene.builder(|config| config).topic(&scene.topic, script).start().unwrap();
    scene.until_committed(20).await;
    assert_eq!(log.lines_with("order.placed").len(), 1);

    let producer: FutureProducer = broker::client().create().unwrap();
    for number in 0..150 {
        let name = format!("{number}\n{}", "é".repeat(1000));
        let headers = [("ce_specversion", "1.0"), ("ce_id", "1"), ("ce_source", "/"), ("ce_type", &name)];
        let headers = headers.map(|(key, value)| Header { key, value: Some(value) });
        let headers = headers.into_iter().fold(OwnedHeaders::new(), OwnedHeaders::insert);
        producer
            .send(FutureRecord::to(&scene.topic).key("key").payload("").headers(headers), None)
            .await
            .unwrap();
    }
    scene.until_committed(170).await;
    running.shutdown().await;
    let lines = log.lines_with("é");
    assert_eq!((lines.len(), log.lines_with("further skipped types").len()), (99, 1));
    assert!(lines.iter().all(|line| line.contains("WARN") && line.len() < 1000), "{lines:?}");
}
