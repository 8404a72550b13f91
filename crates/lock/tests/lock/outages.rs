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
