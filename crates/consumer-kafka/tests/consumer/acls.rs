//! A consumer that lacks a permission, and is granted it later.

use keylane_consumer::{Consumer, Running};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::{
    broker,
    log::Log,
    scene::{Scene, Script, reasons, send},
    secure::signed_in,
    stage::until,
};

// The numbers of Kafka's protocol.
const GRANT: u8 = 30;
const REVOKE: u8 = 31;
const TOPIC: u8 = 2;
const GROUP: u8 = 3;
const READ: u8 = 3;
const DESCRIBE: u8 = 8;
const LITERAL: u8 = 3;
const ALLOW: u8 = 3;

/// Sends version 1 of CreateAcls or DeleteAcls, which rdkafka lacks.
async fn acl(request: u8, operation: u8, resource: u8, name: &str) {
    let text = |text: &str| [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat();
    let header = [vec![0, request, 0, 1, 0, 0, 0, 0], text("tests")].concat();
    let pattern = [vec![resource], text(name), vec![LITERAL]].concat();
    let entry = [text("User:stranger"), text("*"), vec![operation, ALLOW]].concat();
    let message = [header, 1_u32.to_be_bytes().to_vec(), pattern, entry].concat();
    let mut stream = TcpStream::connect(broker::address()).await.unwrap();
    stream.write_u32(message.len() as u32).await.unwrap();
    stream.write_all(&message).await.unwrap();
    // The size, the correlation id, the throttle time and the count come before the error code.
    stream.read_exact(&mut [0; 16]).await.unwrap();
    assert_eq!(stream.read_i16().await.unwrap(), 0);
}

/// It may read the scene's topic.
async fn start(scene: &Scene, others: &[&str], script: &Script) -> Running {
    acl(GRANT, READ, TOPIC, &scene.topic).await;
    let config = signed_in(&scene.group, "stranger").property("session.timeout.ms", "10000");
    let builder = Consumer::builder(config).topic(&scene.topic, script.clone());
    others.iter().fold(builder, |builder, topic| builder.topic(*topic, script.clone())).start().unwrap()
}

async fn deny_two_topics(may_describe: bool) {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    #[cfg(feature = "metrics")]
    let _metrics = metrics::set_default_local_recorder(&recorder);
    let ((log, _log), scene, script) = (Log::begin(), Scene::new().await, Script::accepting());
    let (busy, idle) = tokio::join!(broker::topic_of(2), broker::topic_of(2));
    acl(GRANT, READ, GROUP, &scene.group).await;
    if may_describe {
        tokio::join!(acl(GRANT, DESCRIBE, TOPIC, &busy), acl(GRANT, DESCRIBE, TOPIC, &idle));
    }
    send(&busy, 0..100).await;
    let running = start(&scene, &[&busy, &idle], &script).await;
    until(|| reasons(&running) == ["topic_unauthorized"; 2]).await;
    let health = serde_json::to_string(&running.health()).unwrap();
    assert!(running.health().ready && health.contains(&busy) && health.contains(&idle), "{health}");
    assert!(log.lines_with("topic_unauthorized").concat().contains(&busy));
    let page = recorder.handle().render();
    let is_raised =
        |line: &str| line.contains("topic_unauthorized") && line.contains(&busy) && !line.ends_with(" 0");
    assert_eq!(page.lines().any(is_raised), cfg!(feature = "metrics"), "{page}");
    scene.send(100..110).await;
    scene.until_committed(10).await;

    acl(GRANT, READ, TOPIC, &busy).await;
    until(|| script.handled().len() == 110 && reasons(&running) == ["topic_unauthorized"]).await;
    acl(GRANT, READ, TOPIC, &idle).await;
    until(|| reasons(&running).is_empty()).await;

    acl(REVOKE, READ, TOPIC, &busy).await;
    until(|| reasons(&running) == ["topic_unauthorized"]).await;
    tokio::join!(send(&busy, 110..120), scene.send(120..130));
    scene.until_committed(20).await;
    acl(GRANT, READ, TOPIC, &busy).await;
    until(|| script.handled().len() == 130 && reasons(&running).is_empty()).await;
    let ends = log.lines_with(&format!(r#"a stall has ended topic={busy} reason="topic_unauthorized""#));
    assert_eq!(ends.len(), 2, "a reason must last until its grant");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_topic_without_read_is_reported_until_the_grant() {
    deny_two_topics(true).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_topic_without_describe_is_reported_until_the_grant() {
    deny_two_topics(false).await;
}

async fn deny_the_group(may_describe: bool) {
    let (scene, script) = (Scene::new().await, Script::accepting());
    if may_describe {
        acl(GRANT, DESCRIBE, GROUP, &scene.group).await;
    }
    let running = start(&scene, &[], &script).await;
    for sent in [10, 20] {
        until(|| reasons(&running) == ["not_joined", "group_unauthorized"]).await;
        scene.send(sent - 10..sent).await;
        acl(GRANT, READ, GROUP, &scene.group).await;
        scene.until_committed(sent).await;
        until(|| reasons(&running).is_empty()).await;
        acl(REVOKE, READ, GROUP, &scene.group).await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_group_without_read_is_reported_until_the_grant() {
    deny_the_group(true).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_group_without_describe_is_reported_until_the_grant() {
    deny_the_group(false).await;
}
