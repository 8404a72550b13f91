//! A group that moves from a client of Kafka's newer group protocol to this consumer, and back.

use rdkafka::{
    Message,
    consumer::{CommitMode, Consumer, StreamConsumer},
};

use crate::{
    broker,
    scene::{Scene, Script},
    stage::{bounded, until},
};

fn newer_client(scene: &Scene) -> StreamConsumer {
    let mut config = broker::client();
    config.set("group.id", &scene.group).set("group.protocol", "consumer");
    config.set("auto.offset.reset", "earliest").set("enable.auto.commit", "false");
    let client: StreamConsumer = config.create().unwrap();
    client.subscribe(&[&scene.topic]).unwrap();
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_client_of_the_newer_protocol_returns_once_the_group_is_empty() {
    let (scene, script) = (Scene::new().await, Script::accepting());
    scene.send(["first"]).await;
    let former = newer_client(&scene);
    former.commit_message(&bounded(former.recv()).await.unwrap(), CommitMode::Sync).unwrap();
    let running = scene.builder(|config| config).topic(&scene.topic, script.clone()).start().unwrap();
    until(|| running.health().ready).await;
    drop(former);
    scene.send(["second"]).await;
    scene.until_committed(2).await;
    assert_eq!(script.handled(), ["second"]);

    let refused = newer_client(&scene);
    let error = bounded(refused.recv()).await.unwrap_err();
    assert!(error.to_string().contains("GroupIdNotFound"), "{error}");
    drop(refused);

    running.shutdown().await;
    scene.send(["third"]).await;
    let returned = newer_client(&scene);
    assert_eq!(bounded(returned.recv()).await.unwrap().payload(), Some(&b"third"[..]));
}
