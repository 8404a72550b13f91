//! Sentinels that disagree. Each is alone with its primary, so that its answer never changes.

use std::time::Duration;

use keylane_web::Redis;
use rustix::process::Signal;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    time::sleep,
};

use crate::{
    connections::status,
    log::Log,
    sentinel::query,
    stage::{OwnRedis, PATIENCE, until},
};

/// Nothing listens there.
const PLACEHOLDER: u16 = 9;

/// Its primary has no replica, so it never fails over.
async fn sentinel(primary: u16, epoch: u64) -> OwnRedis {
    with_quorum(primary, epoch, 1).await
}

async fn with_quorum(primary: u16, epoch: u64, quorum: u8) -> OwnRedis {
    let settings =
        format!("sentinel monitor shop 127.0.0.1 {primary} {quorum}\nsentinel config-epoch shop {epoch}\n");
    OwnRedis::with(&settings).await
}

async fn until_reported_down(sentinel: &OwnRedis) {
    query::<()>(sentinel.address(), "SENTINEL SET shop down-after-milliseconds 100").await.unwrap();
    until(async || {
        let details: Vec<String> = query(sentinel.address(), "SENTINEL MASTER shop").await.unwrap();
        details.iter().any(|detail| detail.contains("s_down"))
    })
    .await;
}

async fn open(ports: &[u16]) -> Redis {
    let hosts = Vec::from_iter(ports.iter().map(|port| format!("127.0.0.1:{port}"))).join(",");
    Redis::open(&format!("redis+sentinel://{hosts}/shop")).await.unwrap().timeout(PATIENCE / 2)
}

async fn keys(server: &OwnRedis) -> usize {
    query(server.address(), "DBSIZE").await.unwrap()
}

/// Sends requests over several refreshes, all of which must reach this server.
async fn assert_uses(redis: &Redis, server: &OwnRedis) {
    let before = keys(server).await;
    for _ in 0..8 {
        assert_eq!(status(redis).await, 200);
        sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(keys(server).await, before + 8);
}

async fn until_it_uses(redis: &Redis, server: &OwnRedis) {
    let before = keys(server).await;
    until(async || status(redis).await == 200 && keys(server).await > before).await;
}

/// One name for several sentinels. New connections go to the port that was sent last, each after a delay.
async fn name_of(port: u16, delay: Duration) -> (u16, watch::Sender<u16>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (own, (sender, target)) = (listener.local_addr().unwrap().port(), watch::channel(port));
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let port = *target.borrow();
            tokio::spawn(async move {
                sleep(delay).await;
                let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    (own, sender)
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn one_wrong_sentinel_does_not_defeat_two_right_ones() {
    let (primary, empty) = tokio::join!(OwnRedis::start(), OwnRedis::start());
    let (one, two) = tokio::join!(sentinel(primary.port, 0), sentinel(primary.port, 0));
    // The wrong one answers first.
    let (one, _) = name_of(one.port, Duration::from_millis(50)).await;
    let (two, _) = name_of(two.port, Duration::from_millis(50)).await;
    for address in [PLACEHOLDER, empty.port] {
        let wrong = sentinel(address, 0).await;
        for ports in [[one, two, wrong.port], [wrong.port, one, two]] {
            let (log, _guard) = Log::begin();
            assert_uses(&open(&ports).await, &primary).await;
            assert_eq!(log.lines_with(&format!("sentinel=127.0.0.1:{}", wrong.port)).len(), 1);
        }
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_primary_that_is_down_is_not_replaced_by_a_stray_one() {
    let (mut primary, empty) = tokio::join!(OwnRedis::start(), OwnRedis::start());
    let (one, two, stray) =
        tokio::join!(sentinel(primary.port, 0), sentinel(primary.port, 0), sentinel(empty.port, 0));
    let running = open(&[one.port, two.port, stray.port]).await;
    assert_eq!(status(&running).await, 200);
    primary.kill().await;
    tokio::join!(until_reported_down(&one), until_reported_down(&two));
    let started = open(&[stray.port, one.port, two.port]).await;
    for _ in 0..4 {
        assert_eq!((status(&running).await, status(&started).await), (503, 503));
        sleep(Duration::from_millis(150)).await;
    }
    primary.restart().await;
    until_it_uses(&running, &primary).await;
    until_it_uses(&started, &primary).await;
    assert_eq!(keys(&empty).await, 0);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_sentinel_that_is_cut_off_does_not_lead_back_to_a_former_primary() {
    let (primary, former) = tokio::join!(OwnRedis::start(), OwnRedis::start());
    let (mut one, mut two, cut_off) =
        tokio::join!(sentinel(primary.port, 1), sentinel(primary.port, 1), sentinel(former.port, 0));
    let redis = open(&[one.port, two.port, cut_off.port]).await;
    until_it_uses(&redis, &primary).await;
    tokio::join!(one.kill(), two.kill());
    assert_uses(&redis, &primary).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn an_outdated_sentinel_is_left_for_another_one_of_the_same_name() {
    let primary = OwnRedis::start().await;
    let (current, outdated) = tokio::join!(sentinel(primary.port, 1), sentinel(PLACEHOLDER, 0));
    until_reported_down(&outdated).await;
    let (name, target) = name_of(outdated.port, Duration::ZERO).await;
    let redis = open(&[name]).await;
    assert_eq!(status(&redis).await, 503);
    target.send_replace(current.port);
    until_it_uses(&redis, &primary).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_sentinel_that_names_a_replica_does_not_win_by_its_epoch() {
    let primary = OwnRedis::start().await;
    let replica = OwnRedis::with(&format!("replicaof 127.0.0.1 {PLACEHOLDER}")).await;
    let (one, two, wrong) =
        tokio::join!(sentinel(primary.port, 0), sentinel(primary.port, 0), sentinel(replica.port, 7));
    until(async || {
        let details: Vec<String> = query(wrong.address(), "SENTINEL MASTER shop").await.unwrap();
        details.contains(&"slave".to_owned())
    })
    .await;
    assert_uses(&open(&[one.port, two.port, wrong.port]).await, &primary).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_set_that_is_recreated_with_epoch_0_is_followed() {
    let (old, new) = tokio::join!(OwnRedis::start(), OwnRedis::start());
    let (one, two, mut three) =
        tokio::join!(sentinel(old.port, 5), sentinel(old.port, 5), sentinel(old.port, 5));
    let redis = open(&[one.port, two.port, three.port]).await;
    assert_uses(&redis, &old).await;
    three.kill().await;
    for sentinel in [&one, &two] {
        query::<()>(sentinel.address(), "SENTINEL REMOVE shop").await.unwrap();
        let monitor = format!("SENTINEL MONITOR shop 127.0.0.1 {} 1", new.port);
        query::<()>(sentinel.address(), &monitor).await.unwrap();
    }
    until_it_uses(&redis, &new).await;
    assert_uses(&redis, &new).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_sentinel_that_answers_alone_is_used_even_if_it_cannot_reach_the_primary() {
    let primary = OwnRedis::with("requirepass hunter2").await;
    let (frozen, alone) = tokio::join!(sentinel(primary.port, 0), sentinel(primary.port, 0));
    frozen.signal(Signal::STOP);
    until_reported_down(&alone).await;
    let url = format!("redis+sentinel://:hunter2@127.0.0.1:{},127.0.0.1:{}/shop", frozen.port, alone.port);
    assert_eq!(status(&Redis::open(&url).await.unwrap().timeout(PATIENCE / 2)).await, 200);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_sentinel_without_peers_does_not_displace_the_known_primary() {
    let (log, _guard) = Log::begin();
    let (old, new, empty) = tokio::join!(OwnRedis::start(), OwnRedis::start(), OwnRedis::start());
    let (mut before, after, stray) =
        tokio::join!(sentinel(old.port, 0), sentinel(new.port, 1), with_quorum(empty.port, 0, 2));
    let (name, target) = name_of(before.port, Duration::ZERO).await;
    let redis = open(&[name]).await;
    assert_uses(&redis, &old).await;
    target.send_replace(stray.port);
    before.kill().await;
    until(async || {
        assert_uses(&redis, &old).await;
        !log.lines_with("knows no other sentinel").is_empty()
    })
    .await;
    target.send_replace(after.port);
    until_it_uses(&redis, &new).await;
    assert_eq!(keys(&empty).await, 0);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_sentinel_without_peers_is_used_until_its_name_leads_to_another() {
    let (primary, empty) = tokio::join!(OwnRedis::start(), OwnRedis::start());
    let (right, stray) = tokio::join!(sentinel(primary.port, 0), with_quorum(empty.port, 0, 2));
    let (name, target) = name_of(stray.port, Duration::ZERO).await;
    let redis = open(&[name]).await;
    assert_uses(&redis, &empty).await;
    target.send_replace(right.port);
    until_it_uses(&redis, &primary).await;
}
