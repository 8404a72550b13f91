//! One relay on several databases.

use std::path::Path;

use keylane_testkit::outbox::recorder::eventually;
use serde_json::{Value, json};

use super::{
    health::{ask, fetch},
    process::Settings,
    stream::{Stream, schedule},
};
use crate::{
    keylane::{on_mariadb, on_postgres},
    server::{Server, sql},
};

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn an_outage_of_one_shard_leaves_the_others_running() {
    let (eu, mut stream) = (Server::start("pg", 18_718).await, Stream::new().await);
    eu.run("stop").await;
    on_mariadb("shard_outage", async |us| {
        let file = Settings::new(
            "shards",
            &stream.settings(&format!("shards = {{ eu = '{}', us = '{us}' }}", eu.url())),
        );
        assert_eq!(file.run(&["migrate"]).await.status.code(), Some(1));
        let mut relay = file.spawn();
        let address = relay.says("relay starting").await["health"].as_str().unwrap().parse().unwrap();
        let exports = async |line: &str| {
            eventually(line, async || fetch(address, "GET /metrics").await.1.contains(line).then_some(()))
                .await;
        };
        assert_eq!(relay.says("relay ready").await["shard"], "us");
        assert_eq!(relay.says("PartitionsGranted").await["span"]["outbox"], "us");
        stream.flows(us, 0..5).await;
        exports("keylane_shard_ready{outbox=\"eu\"} 0\nkeylane_shard_ready{outbox=\"us\"} 1").await;
        let ready =
            async || Some(ask(address, "GET /health").await.1).filter(|health| health["ready"] == true);
        let health = eventually("readiness", ready).await;
        assert!(health["state"] == "degraded" && health["shards"]["eu"]["state"] == "starting", "{health}");
        let done = file.run(&["status", "--json"]).await;
        let status: Value = serde_json::from_slice(&done.stdout).unwrap();
        assert!(status["shards"][0]["error"].is_string() && status["pending"]["capped"] == true, "{status}");
        assert_eq!((done.status.code(), &status["instances"][0]["shard"]), (Some(1), &json!("us")));

        eu.run("start").await;
        assert_eq!(relay.says("the outbox tables are missing").await["shard"], "eu");
        file.printed(&["migrate", "--shard", "eu"]).await;
        stream.flows(&eu.url(), 5..10).await;
        for shard in ["eu", "us"] {
            exports(&format!("keylane_owned_partitions{{outbox=\"{shard}\"}} 256")).await;
        }
        eu.run("kill").await;
        stream.flows(us, 10..15).await;
        eu.run("start").await;
        stream.flows(&eu.url(), 15..20).await;
        relay.signal("TERM").await;
        assert_eq!(relay.ended().await, Some(0));
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn shards_are_summed_reloaded_and_drained() {
    on_postgres("shard_a", async |a| on_postgres("shard_b", async |b| operate(a, b).await).await).await;
}

async fn operate(a: &str, b: &str) {
    let mut stream = Stream::new().await;
    let only_a = stream.settings(&format!("shards.a = '{a}'"));
    let both = stream.settings(&format!("shards = {{ a = '{a}', b = '{b}' }}"));
    let file = Settings::new("shards", &both);
    file.printed(&["migrate"]).await;
    assert!(file.printed(&["relay", "--check"]).await.contains("shard b: the schema is compatible"));
    tokio::join!(schedule(a, 0..2), schedule(b, 2..5));
    assert_eq!(file.printed(&["status"]).await, "records pending: 5\n");
    assert_eq!(file.printed(&["status", "--shard", "b"]).await, "records pending: 3\n");
    let done = file.run(&["status", "--check"]).await;
    let table = String::from_utf8(done.stdout).unwrap();
    assert!(table.contains("[ALERT] shard b: records are ready") && table.contains("(total)  5 "), "{table}");
    assert_eq!(done.status.code(), Some(3));
    for words in [&["failed", "list"][..], &["status", "--shard", "c"]] {
        assert!(String::from_utf8(file.run(words).await.stderr).unwrap().contains("one of a, b"));
    }

    file.write(&only_a);
    let mut relay = file.start().await;
    stream.expect(0..2).await;
    file.write(&both);
    relay.signal("HUP").await;
    stream.expect(2..5).await;
    let active =
        async || sql(b, "SELECT instance_id FROM outbox_instance WHERE state = 'ACTIVE'").await.pop();
    file.printed(&["--shard", "b", "instances", "drain", &active().await.unwrap()]).await;
    assert_eq!(relay.says("shard drained").await["shard"], "b");
    stream.flows(a, 5..7).await;
    relay.signal("HUP").await;
    stream.flows(b, 7..9).await;
    file.write(&only_a);
    relay.signal("HUP").await;
    eventually("b to be left", async || active().await.is_none().then_some(())).await;
    stream.flows(a, 9..11).await;
}

#[test]
fn mistakes_in_the_list_of_shards_are_named() {
    for (lines, expected) in [
        ("shards = {}", "1 to 64"),
        ("shards = ['postgres://u:hunter2@a']", "must be a table"),
        ("shards.'postgres://u:hunter2@a' = 'a'", "1 to 63 letters"),
        ("shards.a.url = 'hunter2'", "relay.shards.a must be a URL"),
        ("shards.a = 'postgres://u:hunter2@a,b:x'", "relay.shards.a: invalid database URL: host 2"),
        ("shards = { a = 'sqlite:hunter2', b = 'sqlite:hunter2' }", "a and b have the same URL"),
        ("shards.a = 'sqlite:a'\ndatabase_url = 'sqlite:b'", "remove relay.database_url"),
    ] {
        let error =
            keylane_cli::check_settings(&format!("[relay]\n{lines}"), Path::new("f"), |_| None).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{lines}: {error}");
    }
}
