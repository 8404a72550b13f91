//! A primary, a replica and three sentinels.

use std::{collections::HashMap, time::Duration};

use futures::future::join_all;
use keylane_web::{
    Redis,
    redis_client::{self, FromRedisValue},
};
use rustix::process::Signal;
use tokio::time::sleep;

use crate::{
    connections::status,
    log::Log,
    stage::{OwnRedis, until},
};

const LOGIN: &str = "requirepass hunter2@data\nmasterauth hunter2@data\nrepl-diskless-sync-delay 0\n";

pub(crate) async fn query<T: FromRedisValue>(url: String, line: &str) -> Option<T> {
    let mut connection =
        redis_client::Client::open(url).ok()?.get_multiplexed_async_connection().await.ok()?;
    redis_client::Cmd::new().arg(Vec::from_iter(line.split(' '))).query_async(&mut connection).await.ok()
}

async fn ask_sentinel<T: FromRedisValue>(sentinel: &OwnRedis, line: &str) -> Option<T> {
    query(format!("redis://:hunter2+watch@127.0.0.1:{}", sentinel.port), line).await
}

async fn ask_node<T: FromRedisValue>(node: &OwnRedis, line: &str) -> Option<T> {
    query(format!("redis://:hunter2%40data@127.0.0.1:{}/3", node.port), line).await
}

async fn sentinel_of(primary: &OwnRedis) -> OwnRedis {
    let settings = format!(
        "requirepass hunter2+watch\nsentinel monitor shop 127.0.0.1 {} 2\nsentinel auth-pass shop hunter2@data\n\
         sentinel down-after-milliseconds shop 2000\nsentinel failover-timeout shop 4000\n",
        primary.port
    );
    OwnRedis::with(&settings).await
}

fn url(sentinels: &[OwnRedis]) -> String {
    let hosts =
        Vec::from_iter(sentinels.iter().map(|sentinel| format!("127.0.0.1:{}", sentinel.port))).join(",");
    format!(
        "redis+sentinel://:hunter2%40data@{hosts}/shop/3?sentinel_username=default&sentinel_password=hunter2+watch"
    )
}

async fn open(url: &str) -> Redis {
    Redis::open(url).await.unwrap().timeout(Duration::from_millis(1_500))
}

/// Without a signal, the failover is a planned one.
async fn fail_over(signal: Option<Signal>) {
    let primary = OwnRedis::with(LOGIN).await;
    let replica = OwnRedis::with(&format!("{LOGIN}replicaof 127.0.0.1 {}", primary.port)).await;
    until(async || {
        ask_node::<String>(&replica, "INFO").await.is_some_and(|it| it.contains("link_status:up"))
    })
    .await;
    let mut sentinels = join_all((0..3).map(|_| sentinel_of(&primary))).await;
    for sentinel in &sentinels {
        let is_ready =
            |it: HashMap<String, String>| it["num-other-sentinels"] == "2" && it["num-slaves"] == "1";
        until(async || ask_sentinel(sentinel, "SENTINEL MASTER shop").await.is_some_and(is_ready)).await;
    }
    // Without the primary's password, this one never hears of the failover.
    let outdated = format!("requirepass hunter2+watch\nsentinel monitor shop 127.0.0.1 {} 2", primary.port);
    sentinels.push(OwnRedis::with(&outdated).await);
    let redis = open(&url(&sentinels)).await;
    assert_eq!(status(&redis).await, 200);
    match signal {
        Some(signal) => primary.signal(signal),
        None => {
            until(async || ask_sentinel::<()>(&sentinels[0], "SENTINEL FAILOVER shop").await.is_some()).await
        }
    }
    let promoted = Some(("127.0.0.1".to_owned(), replica.port));
    until(async || ask_sentinel(&sentinels[0], "SENTINEL GET-MASTER-ADDR-BY-NAME shop").await == promoted)
        .await;
    sleep(Duration::from_millis(300)).await;
    // The outdated sentinel may be the first to answer this one.
    status(&redis).await;
    sleep(Duration::from_millis(300)).await;
    let before: usize = ask_node(&replica, "DBSIZE").await.unwrap();
    for _ in 0..10 {
        assert_eq!(status(&redis).await, 200, "{signal:?}");
        sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(ask_node(&replica, "DBSIZE").await, Some(before + 10), "{signal:?}");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn keys_follow_a_failover_by_sentinels() {
    join_all([Some(Signal::KILL), Some(Signal::STOP), None].map(fail_over)).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn frozen_and_dead_sentinels_fail_no_request() {
    let primary = OwnRedis::with(LOGIN).await;
    let sentinels = join_all((0..3).map(|_| sentinel_of(&primary))).await;
    sentinels[0].signal(Signal::STOP);
    let redis = open(&url(&sentinels)).await;
    assert_eq!(status(&redis).await, 200);
    for signal in [Signal::STOP, Signal::KILL] {
        sentinels.iter().for_each(|sentinel| sentinel.signal(signal));
        for _ in 0..10 {
            sleep(Duration::from_millis(300)).await;
            assert_eq!(status(&redis).await, 200, "{signal:?}");
        }
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_wrong_service_or_password_is_named_without_secrets() {
    let primary = OwnRedis::with(LOGIN).await;
    let sentinels = join_all((0..2).map(|_| sentinel_of(&primary))).await;
    sentinels[0].signal(Signal::STOP);
    for (right, cause) in [("shop", "No such master"), ("watch", "sentinel_password"), ("data", "password")] {
        let (log, _guard) = Log::begin();
        let redis = open(&url(&sentinels).replace(right, "wrong")).await.timeout(Duration::from_secs(3));
        assert_eq!(status(&redis).await, 503);
        let lines = log.lines_with("keylane_web").concat();
        assert!(lines.contains(cause) && !lines.contains("hunter2"), "{lines}");
    }
}

#[tokio::test]
async fn a_bad_url_is_refused_without_being_shown() {
    for (rest, cause) in [
        ("a:1", "service"),
        ("a:1,/shop", "host"),
        ("a:x/shop", "host"),
        ("a:1/shop/x", "database"),
        ("a:1/shop?password=hunter2", "parameter"),
        ("a:1/shop?ssl=true", "unencrypted"),
    ] {
        let error = Redis::open(&format!("redis+sentinel://:hunter2@{rest}")).await.unwrap_err().to_string();
        assert!(
            error.split(": write").next().unwrap().contains(cause) && !error.contains("hunter2"),
            "{error}"
        );
    }
    for url in [
        "rediss+sentinel://a,[::1],[::1]:2/shop/",
        "redis+sentinel://app:a/b@c@a:1/shop/2?sentinel_password=a@b",
    ] {
        assert!(Redis::open(url).await.is_ok(), "{url}");
    }
}
