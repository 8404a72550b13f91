//! The relay, the CLI and a library pool follow a primary that moves.

use keylane::failover::Hosts;
use keylane_testkit::outbox::recorder::eventually;
use sqlx::{MySql, MySqlPool, pool::PoolOptions};

use super::{
    process::Settings,
    stream::{Stream, schedule},
};
use crate::server::Server;

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_relay_follows_a_promoted_standby() {
    let old = Server::start("pg", 18_710).await;
    let (new, mut stream) = (old.standby(18_712).await, Stream::new().await);
    let hosts = format!("{},{}", new.address(), old.address());
    let url =
        format!("postgres://postgres@{hosts}/postgres?target_session_attrs=read-write&connect_timeout=60");
    let file = Settings::new("promoted", &stream.settings(&format!("database_url = '{url}'")));
    file.printed(&["migrate"]).await;
    let mut relay = file.start().await;
    stream.flows(&old.url(), 0..5).await;

    // Each reload ends the watch of the workers before it.
    relay.signal("HUP").await;
    relay.says("relay ready").await;
    let watches = "SELECT 1 FROM pg_stat_activity WHERE query LIKE 'SELECT CASE WHEN current_setting%'";
    eventually("one watch", async || (old.sql(watches).await.len() == 1).then_some(())).await;

    schedule(&old.url(), 5..100).await;
    let written = old.sql("SELECT pg_current_wal_flush_lsn()").await.concat();
    let replayed = format!("SELECT 1 WHERE pg_last_wal_receive_lsn() >= '{written}'");
    eventually("replication", async || new.sql(&replayed).await.pop()).await;
    old.run("kill").await;
    let error = String::from_utf8(file.run(&["status"]).await.stderr).unwrap();
    assert!(error.contains(&format!("no host accepts writes: {} is read-only", new.address())), "{error}");
    let mut late = file.spawn();
    late.says("no host accepts writes").await;

    new.sql("SELECT pg_promote()").await;
    assert_eq!(relay.says("the primary has moved").await["to"], new.address());
    late.says("relay ready").await;
    late.signal("TERM").await;
    assert_eq!(late.ended().await, Some(0));
    stream.expect(5..100).await;
    stream.flows(&new.url(), 100..105).await;

    // The old primary returns without having been demoted.
    old.run("start").await;
    let error = String::from_utf8(file.run(&["status"]).await.stderr).unwrap();
    assert!(error.contains("several servers accept writes"), "{error}");
    let report = String::from_utf8(file.run(&["certify"]).await.stdout).unwrap();
    assert!(report.starts_with("BAD      one-writer") && report.ends_with("Not certified.\n"), "{report}");
    stream.flows(&new.url(), 105..110).await;
}

async fn reaches(pool: &MySqlPool) -> Option<String> {
    sqlx::query_scalar("SELECT concat('127.0.0.1:', @@port)").fetch_one(pool).await.ok()
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_demoted_or_frozen_mariadb_is_left() {
    let (one, other) = tokio::join!(Server::start("mariadb", 18_713), Server::start("mariadb", 18_715));
    let mut stream = Stream::new().await;
    let url = format!("mysql://app:app@{},{}/keylane_test", other.address(), one.address());
    let file = Settings::new("demoted", &stream.settings(&format!("database_url = '{url}'")));
    for server in [&one, &other] {
        server.sql("GRANT ALL ON keylane_test.* TO app@'127.0.0.1' IDENTIFIED BY 'app'").await;
        file.printed(&["--database-url", &server.url(), "migrate"]).await;
    }
    other.sql("SET GLOBAL read_only = 1").await;
    let mut relay = file.start().await;
    let hosts: Hosts<MySql> = url.parse().unwrap();
    let pool =
        eventually("a pool", async || hosts.connect(PoolOptions::new().min_connections(3)).await.ok()).await;
    assert_eq!(reaches(&pool).await, Some(one.address()));
    stream.flows(&one.url(), 0..5).await;

    for (frozen, from, to, numbers) in [(false, &one, &other, 5..10), (true, &other, &one, 10..15)] {
        match frozen {
            true => from.signal("STOP"),
            false => drop(from.sql("SET GLOBAL read_only = 1").await),
        }
        to.sql("SET GLOBAL read_only = 0").await;
        assert_eq!(relay.says("the primary has moved").await["to"], to.address());
        stream.flows(&to.url(), numbers).await;
        let moved =
            async || (pool.connect_options().get_port().to_string() == to.address()[10..]).then_some(());
        eventually("the pool to move", moved).await;
        for _ in 0..5 {
            assert_eq!(reaches(&pool).await, Some(to.address()));
        }
    }
}
