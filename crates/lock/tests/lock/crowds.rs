//! Many requests for one resource.

use futures::future::join_all;
use keylane_lock::{LockClient, LockError};
use tokio::{sync::mpsc, task::JoinHandle, time::timeout};

use crate::{
    answers::Remote,
    relay::Relay,
    stage::{LONG, Stage},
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
