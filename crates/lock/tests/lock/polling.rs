//! How often a waiter reads the queue when nothing can wake it. Virtual time, on real servers.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
        mpsc,
    },
    time::Duration,
};

use keylane_lock::LockClient;
use sqlx::{Pool, pool::PoolOptions};
use tokio::{
    task::spawn_blocking,
    time::{advance, pause, resume, timeout},
};

use crate::{
    answers::Remote,
    crowds::{WAITING, client_with_own_user},
    relay::Relay,
    stage::{LONG, Stage},
    target::{OnMariaDb, OnPostgres, PATIENCE, Target},
};

/// A client whose pool counts its statements.
fn counting<T: Target>(stage: &Stage<T>, signals: Pool<T::Db>) -> (LockClient<T::Db>, Arc<AtomicUsize>) {
    let statements = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&statements);
    let pool = PoolOptions::new().max_connections(4).before_acquire(move |_, _| {
        counter.fetch_add(1, SeqCst);
        Box::pin(async { Ok(true) })
    });
    let pool = pool.connect_lazy_with((*stage.locks.pool().connect_options()).clone());
    let builder = LockClient::builder(pool).table_prefix(stage.prefix.as_str()).signal_pool(signals);
    (builder.lease(LONG).timeout(LONG).build().unwrap(), statements)
}

/// Advances the clock by a millisecond, and gives the server this much real time.
async fn tick(real: Duration) {
    advance(Duration::from_millis(1)).await;
    let (_sender, nothing) = mpsc::channel::<()>();
    spawn_blocking(move || nothing.recv_timeout(real)).await.unwrap().unwrap_err();
}

async fn polls_soon_and_then_seldom<T: Target>(
    stage: &Stage<T>,
    locks: LockClient<T::Db>,
    statements: &AtomicUsize,
) {
    let holder = stage.locks.lock("busy").await.unwrap();
    // While a blocking task runs, a paused clock does not advance by itself.
    let (thaw, frozen) = mpsc::channel::<()>();
    spawn_blocking(move || frozen.recv());
    pause();
    let before = statements.load(SeqCst);
    let waiter = tokio::spawn(async move { locks.lock("busy").await?.release().await });
    let mut elapsed = 0;
    while statements.load(SeqCst) < before + 7 {
        elapsed += 1;
        assert!(elapsed < 90, "a short hold costs the waiter a whole poll interval");
        tick(Duration::from_millis(5 * elapsed)).await;
    }
    advance(Duration::from_millis(500)).await;
    let before = statements.load(SeqCst);
    for _ in 0..90 {
        tick(Duration::from_millis(2)).await;
    }
    let polls = statements.load(SeqCst) - before;
    assert!(polls <= 2, "{polls} polls within 90 ms of a long hold");
    resume();
    drop(thaw);
    holder.release().await.unwrap();
    timeout(PATIENCE, waiter).await.unwrap().unwrap().unwrap();
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn mariadb_a_waiter_without_a_session_polls_soon_and_then_seldom() {
    let stage = Stage::<OnMariaDb>::with("READ COMMITTED", LONG).await.unwrap();
    let (locks, statements) = counting(&stage, client_with_own_user(&stage).await.pool().clone());
    let mut standing_by = Vec::new();
    for number in 1..=16 {
        let (locks, resource) = (locks.clone(), number.to_string());
        let holder = stage.locks.lock(&resource).await.unwrap();
        standing_by.push((holder, tokio::spawn(async move { locks.lock(&resource).await?.release().await })));
        let waiting = format!("SELECT count(*) FROM {WAITING}");
        timeout(PATIENCE, async { while stage.number(&waiting).await < number {} }).await.unwrap();
    }
    polls_soon_and_then_seldom(&stage, locks, &statements).await;
    for (holder, waiter) in standing_by {
        holder.release().await.unwrap();
        timeout(PATIENCE, waiter).await.unwrap().unwrap().unwrap();
    }
    stage.execute("DROP USER {}").await;
    stage.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn postgres_a_waiter_without_a_listener_polls_soon_and_then_seldom() {
    let stage = Stage::<OnPostgres>::with("READ COMMITTED", LONG).await.unwrap();
    let relay = Relay::to(OnPostgres::port()).await;
    relay.leave();
    let (locks, statements) = counting(&stage, OnPostgres::by(relay.port()));
    polls_soon_and_then_seldom(&stage, locks, &statements).await;
    stage.end().await;
}

/// The server refuses at once, so nothing else would slow the attempts down.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn mariadb_a_refused_session_is_not_tried_again_with_each_poll() {
    let stage = Stage::<OnMariaDb>::with("READ COMMITTED", LONG).await.unwrap();
    let relay = Relay::to(OnMariaDb::port()).await;
    let refused = (*OnMariaDb::by(relay.port()).connect_options()).clone().password("wrong");
    let (locks, statements) = counting(&stage, Pool::connect_lazy_with(refused));
    polls_soon_and_then_seldom(&stage, locks, &statements).await;
    // One to hold names and one to wait. Each may be repeated once the clock runs again.
    assert!(relay.connections() <= 4, "{} connections", relay.connections());
    stage.end().await;
}
