//! A database that is unavailable for part of a lease.

use std::time::Duration;

use keylane_lock::LockClient;
use tokio::time::{sleep, timeout};

use crate::{
    answers::Remote,
    relay::Relay,
    stage::{LONG, Stage},
    target::{OnMariaDb, OnMySql, OnPostgres},
};

async fn client<T: Remote>(stage: &Stage<T>, lease: Duration) -> (LockClient<T::Db>, Relay) {
    let relay = Relay::to(T::port()).await;
    let builder = LockClient::builder(T::by(relay.port())).table_prefix(stage.prefix.as_str());
    (builder.lease(lease).timeout(LONG).build().unwrap(), relay)
}

async fn holder<T: Remote>() {
    const LEASE: Duration = Duration::from_secs(15);
    let Some(stage) = Stage::<T>::new().await else { return };
    let (locks, relay) = client(&stage, LEASE).await;
    let guard = locks.lock("one").await.unwrap();
    // sqlx pings a returned connection without a timeout, and this relay would never end that wait.
    sleep(LEASE / 6).await;
    relay.freeze();
    sleep(LEASE / 3).await;
    relay.come_back();
    timeout(LEASE / 2, guard.lost()).await.expect_err("the lock was lost");
    guard.release().await.unwrap();
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_holder_keeps_its_lock_after_a_renewal_has_timed_out() {
    tokio::join!(holder::<OnPostgres>(), holder::<OnMariaDb>(), holder::<OnMySql>());
}

async fn waiter<T: Remote>() {
    let Some(stage) = Stage::<T>::with("READ COMMITTED", LONG).await else { return };
    let (locks, relay) = client(&stage, LONG).await;
    let holder = stage.locks.lock("one").await.unwrap();
    let waiter = tokio::spawn(async move { locks.lock("one").await });
    stage.queued("one", 2).await;
    let token = stage.locks.queue("one").await.unwrap()[1].token;
    sleep(Duration::from_millis(500)).await;
    relay.leave();
    sleep(Duration::from_secs(5)).await;
    holder.release().await.unwrap();
    relay.come_back();
    let guard = waiter.await.unwrap().unwrap();
    assert_eq!(guard.token(), token);
    guard.release().await.unwrap();
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_waiter_keeps_its_place_during_a_restart() {
    tokio::join!(waiter::<OnPostgres>(), waiter::<OnMariaDb>(), waiter::<OnMySql>());
}

async fn abandoned<T: Remote>(is_silent: bool) {
    const SECOND: Duration = Duration::from_secs(1);
    let Some(stage) = Stage::<T>::new().await else { return };
    let (locks, relay) = client(&stage, SECOND * 2).await;
    if is_silent {
        relay.freeze()
    } else {
        relay.leave()
    }
    let mut requests = tokio::task::JoinSet::new();
    for _ in 0..30 {
        let locks = locks.clone();
        requests.spawn(async move { timeout(SECOND / 2, locks.lock("abandoned")).await.is_err() });
    }
    assert_eq!(requests.join_all().await, [true; 30]);
    // What is in flight ends within a lease, on MySQL after five seconds for the session of the ticket names.
    sleep(SECOND * 10).await;
    let before = relay.connections();
    relay.come_back();
    sleep(SECOND * 3).await;
    assert_eq!(relay.connections(), before, "silent: {is_silent}");
    drop(locks.lock("one").await.unwrap());
    assert!(!relay.has_seen("abandoned"));
    stage.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn requests_that_never_had_a_connection_leave_no_work_behind() {
    let (log, _guard) = keylane_testkit::log::Log::begin();
    tokio::join!(
        abandoned::<OnPostgres>(false),
        abandoned::<OnPostgres>(true),
        abandoned::<OnMariaDb>(false),
        abandoned::<OnMariaDb>(true)
    );
    assert_eq!(log.lines_with("ticket names").len(), 2);
}
