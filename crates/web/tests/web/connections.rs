//! Connections to Redis: TLS, timeouts and failover.

use std::{env, fs, time::Duration};

use keylane_web::{Begun, IdempotencyLayer, IdempotencyStore, Limit, RateLimitLayer, Redis, redis_client};
use tokio::{
    net::{TcpListener, TcpStream},
    process::Command,
    sync::watch,
};
use tower::Layer;

use crate::{
    callers::{user, with},
    stage::{Calls, OwnRedis, PATIENCE, counting, post, send, unique, until},
};

const TLS_URL: &str = "KEYLANE_WEB_TEST_TLS_URL";

async fn command(own: &OwnRedis, words: &[&str]) {
    let client = redis_client::Client::open(own.address()).unwrap();
    let mut connection = client.get_multiplexed_async_connection().await.unwrap();
    connection.set_response_timeout(PATIENCE);
    redis_client::cmd(words[0]).arg(&words[1..]).exec_async(&mut connection).await.unwrap();
}

/// The status of a request with a new key.
pub(crate) async fn status(redis: &Redis) -> u16 {
    let layer =
        IdempotencyLayer::builder(redis.clone(), unique("connection")).single_caller().build().unwrap();
    send(&layer.layer(counting(&Calls::default())), post("key", "")).await.status().as_u16()
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_timeout_above_the_default_is_honoured() {
    let own = OwnRedis::start().await;
    let redis = own.open().await.timeout(PATIENCE);
    // Once while connecting, and once on the open connection.
    for millis in ["2500", "1000"] {
        command(&own, &["CLIENT", "PAUSE", millis]).await;
        assert_eq!(status(&redis).await, 200);
    }
}

/// Like the endpoint of a managed Redis: only new connections follow the port that is sent, each after a delay.
async fn endpoint(port: u16, delay: Duration) -> (Redis, watch::Sender<u16>) {
    let endpoint = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("redis://{}/", endpoint.local_addr().unwrap());
    let (promote, primary) = watch::channel(port);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = endpoint.accept().await {
            let port = *primary.borrow();
            let mut server = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    (Redis::open(&url).await.unwrap(), promote)
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_demoted_primary_is_left_for_the_new_one() {
    let (old, new) = (OwnRedis::start().await, OwnRedis::start().await);
    let (redis, promote) = endpoint(old.port, Duration::ZERO).await;
    let redis = redis.timeout(Duration::from_secs(10));
    assert_eq!(status(&redis).await, 200);
    command(&old, &["REPLICAOF", "127.0.0.1", &new.port.to_string()]).await;
    promote.send_replace(new.port);
    until(async || status(&redis).await == 200).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_silent_primary_is_left_for_the_new_one() {
    let (old, new) = (OwnRedis::start().await, OwnRedis::start().await);
    // Connecting takes longer than a call may, so a connection must outlive its first timeout.
    let (redis, promote) = endpoint(old.port, Duration::from_millis(800)).await;
    until(async || status(&redis).await == 200).await;
    command(&old, &["CLIENT", "PAUSE", "3600000"]).await;
    promote.send_replace(new.port);
    until(async || status(&redis).await == 200).await;
}

#[tokio::test]
async fn a_parameter_that_asks_for_tls_is_not_ignored() {
    for query in ["ssl=true", "protocol=resp3&TLS=1", "ssl", "sslmode=require", "ssl_cert_reqs=required"] {
        let error =
            Redis::open(&format!("redis://:hunter2@127.0.0.1/?{query}")).await.unwrap_err().to_string();
        assert!(error.contains("unencrypted") && !error.contains("hunter2"), "{error}");
    }
    for url in
        ["redis://127.0.0.1/?ssl=False", "redis://:ssl@127.0.0.1/?name=tls", "rediss://127.0.0.1/?ssl=true"]
    {
        assert!(Redis::open(url).await.is_ok(), "{url}");
    }
}

/// Root certificates come from the environment, so the test runs itself again in a process that trusts the server.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn tls_is_used_and_the_certificate_is_verified() {
    if let Ok(url) = env::var(TLS_URL) {
        return assert_eq!(status(&Redis::open(&url).await.unwrap().timeout(PATIENCE)).await, 200);
    }
    let own = OwnRedis::start().await;
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let [certificate, key] = ["certificate", "key"].map(|name| own.folder.join(name).display().to_string());
    fs::write(&certificate, issued.cert.pem()).unwrap();
    fs::write(&key, issued.signing_key.serialize_pem()).unwrap();
    let port = keylane_testkit::reserve_port().to_string();
    let settings = [
        ("tls-cert-file", &*certificate),
        ("tls-key-file", &key),
        ("tls-auth-clients", "no"),
        ("tls-port", &port),
    ];
    for (name, value) in settings {
        command(&own, &["CONFIG", "SET", name, value]).await;
    }
    let url = format!("rediss://127.0.0.1:{port}/");
    assert_eq!(status(&Redis::open(&url).await.unwrap().timeout(PATIENCE)).await, 503);
    let mut trusting = Command::new(env::current_exe().unwrap());
    trusting.args(["--exact", "connections::tls_is_used_and_the_certificate_is_verified"]);
    let output = trusting.env(TLS_URL, url).env("SSL_CERT_FILE", certificate).output().await.unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_connection_that_redis_has_closed_is_replaced_unnoticed() {
    let own = OwnRedis::start().await;
    let config = redis_client::aio::ConnectionManagerConfig::new()
        .set_connection_timeout(None)
        .set_response_timeout(None);
    let given =
        redis_client::Client::open(own.address()).unwrap().get_connection_manager_with_config(config).await;
    for redis in [own.open().await, Redis::with(given.unwrap())] {
        let redis = redis.timeout(PATIENCE);
        let limit = RateLimitLayer::builder(unique("idle"), Limit::per_minute(1)).store(redis.clone());
        let limited = limit.build().unwrap().layer(counting(&Calls::default()));
        assert_eq!(send(&limited, post("", "")).await.status(), 200);
        command(&own, &["CLIENT", "KILL", "TYPE", "normal"]).await;
        let second = send(&limited, post("", "")).await.status().as_u16();
        status(&redis).await;
        command(&own, &["CLIENT", "KILL", "TYPE", "normal"]).await;
        assert_eq!((second, status(&redis).await), (429, 200));
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_claim_that_is_sent_twice_does_not_block_itself() {
    let redis = crate::stage::redis().await;
    let claim = crate::failures::claim(redis.clone(), &unique("twice")).await;
    for _ in 0..2 {
        assert_eq!(redis.begin(&claim).await.unwrap(), Begun::Execute);
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_cluster_is_named_once_with_its_alternatives() {
    let mut nodes = Vec::new();
    for slots in [["0", "8191"], ["8192", "16383"]] {
        let bus = keylane_testkit::reserve_port().to_string();
        let node = OwnRedis::with(&format!("cluster-enabled yes\ncluster-port {bus}")).await;
        command(&node, &["CLUSTER", "ADDSLOTSRANGE", slots[0], slots[1]]).await;
        nodes.push((node, bus));
    }
    command(&nodes[0].0, &["CLUSTER", "MEET", "127.0.0.1", &nodes[1].0.port.to_string(), &nodes[1].1]).await;
    let redis = nodes[0].0.open().await.timeout(PATIENCE);
    until(async || status(&redis).await == 200).await;

    let (log, _guard) = crate::log::Log::begin();
    let keys = IdempotencyLayer::builder(redis.clone(), "shop").single_caller().build().unwrap();
    let limit =
        RateLimitLayer::builder("shop", Limit::per_minute(60)).store(redis).by(|_| Some(unique("user")));
    let service = limit.build().unwrap().layer(keys.layer(counting(&Calls::default())));
    for key in 0..60 {
        send(&service, post(&key.to_string(), "")).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let lines = log.lines_with("WARN");
    assert!(
        lines.len() == 2 && lines.iter().all(|line| line.contains("Redis Cluster is not supported")),
        "{lines:?}"
    );
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_cluster_with_one_shard_takes_keys() {
    let bus = keylane_testkit::reserve_port();
    let node = OwnRedis::with(&format!("cluster-enabled yes\ncluster-port {bus}")).await;
    command(&node, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).await;
    let (redis, calls) = (node.open().await.timeout(PATIENCE), Calls::default());
    until(async || status(&redis).await == 200).await;

    let service = IdempotencyLayer::builder(redis, "shop").by(user).build().unwrap().layer(counting(&calls));
    for _ in 0..2 {
        assert_eq!(send(&service, with("a:1", "user", "a")).await.body(), "1");
    }
}
