//! Handlers that deduplicate in Redis.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use anyhow::Context;
use keylane_consumer::{HandlerError, RetryPolicy};
use keylane_inbox::{
    Once, RedisInbox, RedisInboxError,
    redis_client::{
        Client,
        aio::{ConnectionManager, ConnectionManagerConfig},
    },
};

use crate::{
    broker,
    proxy::{Link, Proxy},
    scene::Scene,
    stage::{Seen, Told, bounded, until},
};

const REDIS: &str = "KEYLANE_TEST_REDIS_URL";

async fn inbox_at(url: &str) -> RedisInbox {
    let config = ConnectionManagerConfig::new()
        .set_connection_timeout(None)
        .set_response_timeout(Some(Duration::from_secs(3)));
    let connection = ConnectionManager::new_with_config(Client::open(url).unwrap(), config).await;
    RedisInbox::new(connection.unwrap()).lease(Duration::from_secs(600)).unwrap()
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn only_failures_of_the_work_are_attempts() {
    let (scene, proxy) = (Scene::new().await, Proxy::to(REDIS).await);
    let (inbox, group, calls) =
        (inbox_at(&proxy.url).await, scene.group.clone(), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&calls);
    let (handler, _seen) = Told::new(move |(_, id): Seen| {
        let (inbox, group, counted) = (inbox.clone(), group.clone(), Arc::clone(&counted));
        async move {
            let work = async || if id == "key/bad" { Err("declined") } else { Ok(()) };
            let result = inbox.process(&id, &group, work).await.context("mail");
            counted.fetch_add(1, SeqCst);
            result.map(drop).map_err(HandlerError::from_anyhow)
        }
    });
    let builder = scene.builder(|config| config.retry(RetryPolicy::never()));
    let _running = builder.topic(&scene.topic, handler).start().unwrap();
    let other = inbox_at(&keylane_testkit::url(REDIS)).await;
    let hold = async || {
        scene.send(["key/held", "key/bad"]).await;
        until(|| calls.load(SeqCst) >= 2).await;
        assert_eq!(scene.letters().await, [""; 0]);
        proxy.set(Link::Down);
        let before = calls.load(SeqCst);
        until(|| calls.load(SeqCst) > before).await;
        proxy.set(Link::Up);
        Err::<(), _>("given up")
    };
    other.process("key/held", &scene.group, hold).await.unwrap_err();
    scene.until_committed(2).await;
    assert_eq!(scene.letters().await, ["key/bad"]);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn after_a_stall_a_message_does_not_wait_for_its_own_token() {
    let (proxy, group) = (Proxy::to(REDIS).await, broker::unused_name());
    let inbox = inbox_at(&proxy.url).await;
    let process = async |id| inbox.process(id, &group, async || Ok::<_, String>(())).await;
    process("loads the script").await.unwrap();
    proxy.set(Link::Frozen);
    assert!(matches!(process("event").await, Err(RedisInboxError::Redis(_))));
    proxy.set(Link::Up);
    assert_eq!(bounded(process("event")).await.unwrap(), Once::Done(()));
}
