//! Many requests of one client.

use std::time::Duration;

use futures::future::join_all;
use keylane_lock::{LockClient, LockError};
use sqlx::mysql::MySqlPoolOptions;
use tokio::{
    sync::mpsc,
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::{
    answers::Remote,
    relay::Relay,
    stage::{LONG, RENEWED, Stage},
    target::{OnMariaDb, PATIENCE, Target, on_each},
};

on_each!(a_waiter_does_not_depend_on_other_requests_of_its_client);

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn waiters_share_a_session_and_keep_their_order() {
    const REQUESTS: usize = 45;
    let stage = Stage::<OnMariaDb>::with("READ COMMITTED", LONG).await.unwrap();
    let relay = Relay::to(OnMariaDb::port()).await;
    let clients = [(); 3].map(|()| {
        let builder = LockClient::builder(OnMariaDb::by(relay.port())).table_prefix(stage.prefix.as_str());
        builder.lease(LONG).timeout(LONG).build().unwrap()
    });
    let holder = stage.locks.lock("one").await.unwrap();
    let (sender, mut served) = mpsc::unbounded_channel();
    let mut requests = Vec::new();
    for number in 0..REQUESTS {
        let (locks, sender) = (clients[number % 3].clone(), sender.clone());
        requests.push(tokio::spawn(async move {
            let guard = locks.lock("one").await.unwrap();
            sender.send(number).unwrap();
            guard.release().await.unwrap();
        }));
        stage.queued("one", number + 2).await;
    }
    holder.release().await.unwrap();
    timeout(PATIENCE, join_all(requests)).await.unwrap();
    for number in 0..REQUESTS {
        assert_eq!(served.try_recv(), Ok(number));
    }
    // A client needs four: its pool, the spare, and one each to hold names and to wait. A slow handshake adds one.
    assert!(relay.connections() <= 3 * 8, "{} connections", relay.connections());
    stage.end().await;
}

/// Starts a request that releases the lock at once, and waits until it has this position.
async fn queue<T: Target>(
    stage: &Stage<T>,
    resource: &'static str,
    position: usize,
) -> JoinHandle<Result<(), LockError>> {
    let locks = stage.locks.clone();
    let request =
        tokio::spawn(async move { locks.request(resource).timeout(LONG).lock().await?.release().await });
    stage.queued(resource, position).await;
    request
}

/// One earlier request waits for another resource, and one is dropped.
async fn a_waiter_does_not_depend_on_other_requests_of_its_client<T: Target>() {
    let Some(stage) = Stage::<T>::with("READ COMMITTED", LONG).await else { return };
    let other = stage.other().await;
    let (one, two) = (stage.locks.lock("one").await.unwrap(), stage.locks.lock("two").await.unwrap());
    let unrelated = queue(&other, "two", 2).await;
    let dropped = queue(&other, "one", 2).await;
    let between = queue(&stage, "one", 3).await;
    let last = queue(&other, "one", 4).await;
    dropped.abort();
    one.release().await.unwrap();
    for request in [between, last] {
        timeout(PATIENCE, request).await.unwrap().unwrap().unwrap();
    }
    two.release().await.unwrap();
    unrelated.await.unwrap().unwrap();
    stage.end().await;
}

/// The sessions of [`client_with_own_user`] that wait for a ticket.
pub(crate) const WAITING: &str = "information_schema.processlist WHERE user = '{}' AND state = 'User lock'";

/// Other tests share the server, so only its user tells a client's sessions apart.
pub(crate) async fn client_with_own_user(stage: &Stage<OnMariaDb>) -> LockClient<sqlx::MySql> {
    stage.execute("CREATE USER {} IDENTIFIED BY 'secret'").await;
    stage.execute("GRANT ALL ON {}ticket TO {}; GRANT ALL ON {}resource TO {}").await;
    let options = (*stage.locks.pool().connect_options()).clone().username(&stage.prefix).password("secret");
    let pool = MySqlPoolOptions::new().max_connections(2).connect_lazy_with(options);
    LockClient::builder(pool).table_prefix(stage.prefix.as_str()).lease(LONG).timeout(LONG).build().unwrap()
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_client_waits_with_sixteen_sessions_and_polls_for_further_resources() {
    let stage = Stage::<OnMariaDb>::with("READ COMMITTED", LONG).await.unwrap();
    let locks = client_with_own_user(&stage).await;
    let waiting = async || stage.number(&format!("SELECT count(*) FROM {WAITING}")).await;
    let mut pairs = Vec::new();
    for number in 1..=20 {
        let (locks, resource) = (locks.clone(), number.to_string());
        let holder = stage.locks.lock(&resource).await.unwrap();
        pairs.push((holder, tokio::spawn(async move { locks.lock(&resource).await?.release().await })));
        stage.queued(&number.to_string(), 2).await;
        let has_session = async { while waiting().await < number.min(16) {} };
        timeout(PATIENCE, has_session).await.expect("it polls although a session is free");
    }
    // Those that poll keep asking for a session.
    sleep(Duration::from_millis(1500)).await;
    assert_eq!(waiting().await, 16);
    // From the back, so that no session becomes free for those that poll.
    for (holder, waiter) in pairs.into_iter().rev() {
        holder.release().await.unwrap();
        timeout(PATIENCE, waiter).await.unwrap().unwrap().unwrap();
    }
    stage.execute("DROP USER {}").await;
    stage.end().await;
}

/// The server notices a closed socket only after a while, so a replaced session would count twice.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_waiter_keeps_its_session_while_the_holder_renews() {
    let stage = Stage::<OnMariaDb>::with("READ COMMITTED", RENEWED).await.unwrap();
    let locks = client_with_own_user(&stage).await;
    let holder = stage.locks.lock("one").await.unwrap();
    let waiter = tokio::spawn(async move { locks.lock("one").await?.release().await });
    // One number for the session and its statement.
    let current = format!("SELECT CAST(COALESCE(max(id << 32 | query_id), 0) AS SIGNED) FROM {WAITING}");
    let waits_again = async {
        // A wait can begin before the pool has the last session back. Two sessions then take turns.
        let mut seen = Vec::new();
        loop {
            match stage.number(&current).await {
                0 => {}
                now if seen.iter().any(|&before| now != before && now >> 32 == before >> 32) => return,
                now => seen.push(now),
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, waits_again).await.expect("each wait takes a new session");
    holder.release().await.unwrap();
    timeout(PATIENCE, waiter).await.unwrap().unwrap().unwrap();
    stage.execute("DROP USER {}").await;
    stage.end().await;
}
