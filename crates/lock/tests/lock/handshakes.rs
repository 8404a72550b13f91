//! MariaDB and MySQL block a host that abandons a hundred handshakes.

use std::time::Duration;

use futures::future::join_all;
use keylane_lock::LockClient;
use keylane_testkit::handshakes::SlowProxy;
use sqlx::{MySql, mysql::MySqlPoolOptions};

use crate::{
    answers::Remote,
    stage::{LONG, Stage},
    target::OnMariaDb,
};

async fn client(stage: &Stage<OnMariaDb>, pool: MySqlPoolOptions) -> (LockClient<MySql>, SlowProxy) {
    let proxy = SlowProxy::to(OnMariaDb::port()).await;
    let pool = pool.connect_lazy_with((*OnMariaDb::by(proxy.port).connect_options()).clone());
    let builder = LockClient::builder(pool).table_prefix(stage.prefix.as_str());
    (builder.lease(LONG).timeout(LONG).build().unwrap(), proxy)
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_burst_abandons_no_handshake() {
    let stage = Stage::<OnMariaDb>::new().await.unwrap();
    let (locks, proxy) = client(&stage, MySqlPoolOptions::new().max_connections(4)).await;
    join_all((0..100).map(async |number| {
        locks.lock(&format!("resource-{number}")).await.unwrap().release().await.unwrap();
    }))
    .await;
    let counts = proxy.settled().await;
    assert_eq!(counts.abandoned, 0, "{counts:?}");
    // The pool, the spare and the session of the ticket names.
    assert!(counts.forwarded <= 4 + 1 + 1, "{counts:?}");
    stage.end().await;
}

/// The pool's own timeout ends a handshake too, so a call must not spend it on waiting behind other calls.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn calls_that_each_need_a_new_connection_abandon_no_handshake() {
    let stage = Stage::<OnMariaDb>::new().await.unwrap();
    let pool = MySqlPoolOptions::new().max_connections(1).acquire_timeout(Duration::from_secs(5));
    // Like a read-only server, after whose errors no connection is reused.
    let (locks, proxy) = client(&stage, pool.after_release(|_, _| Box::pin(async { Ok(false) }))).await;
    let results = join_all((0..30).map(|_| locks.queue("one"))).await;
    assert_eq!(proxy.settled().await.abandoned, 0);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    stage.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_waiter_abandons_no_handshake() {
    let stage = Stage::<OnMariaDb>::with("READ COMMITTED", LONG).await.unwrap();
    let (locks, proxy) = client(&stage, MySqlPoolOptions::new().max_connections(1)).await;
    // With the pool in use, the number of connections does not depend on a race.
    let _busy = locks.pool().acquire().await.unwrap();
    let holder = stage.locks.lock("one").await.unwrap();
    let (guard, ()) = tokio::join!(locks.lock("one"), async {
        // The session of the ticket names, the pool, the spare, and the session that waits.
        proxy.until(|counts| counts.forwarded >= 4 || counts.abandoned > 0).await;
        holder.release().await.unwrap();
    });
    guard.unwrap().release().await.unwrap();
    assert_eq!(proxy.settled().await.abandoned, 0);
    stage.end().await;
}
