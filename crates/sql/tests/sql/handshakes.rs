//! Calls that are dropped before they have a connection.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use keylane_sql::Lent;
use keylane_testkit::handshakes::SlowProxy;
use sqlx::mysql::{MySqlConnectOptions, MySqlPoolOptions};
use tokio::{net::TcpListener, time::timeout};

use crate::target::{PATIENCE, url};

const MOMENT: Duration = Duration::from_millis(10);

fn mariadb() -> MySqlConnectOptions {
    url("KEYLANE_TEST_MARIADB_URL").parse().unwrap()
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_dropped_call_finishes_its_handshake_for_the_next_one() {
    for waits_for_a_slot in [false, true] {
        let proxy = SlowProxy::to(mariadb().get_port()).await;
        let pool = MySqlPoolOptions::new().max_connections(1).connect_lazy_with(mariadb().port(proxy.port));
        let before = if waits_for_a_slot { Some(pool.acquire().await.unwrap()) } else { None };
        let begun = async {
            drop(before.map(sqlx::pool::PoolConnection::detach));
            proxy.until(|counts| counts.pending == 1).await
        };
        tokio::select! {
            biased;
            lent = Lent::begin(&pool, "BEGIN") => lent.unwrap().roll_back().await,
            _ = begun => {}
        }
        assert_eq!(Lent::from(&pool, true).await.unwrap().depth(), 0);
        let counts = proxy.settled().await;
        assert_eq!((counts.abandoned, counts.forwarded), (0, 1 + usize::from(waits_for_a_slot)));
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_dropped_call_leaves_the_queue_of_the_pool() {
    let acquired = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&acquired);
    let pool = MySqlPoolOptions::new().max_connections(1).before_acquire(move |_, _| {
        count.fetch_add(1, SeqCst);
        Box::pin(async { Ok(true) })
    });
    let pool = pool.connect_lazy_with(mariadb());
    let busy = pool.acquire().await.unwrap();
    for _ in 0..10 {
        assert!(timeout(MOMENT, Lent::from(&pool, true)).await.is_err());
    }
    drop(busy);
    pool.acquire().await.unwrap();
    assert_eq!(acquired.load(SeqCst), 1);
}

#[tokio::test]
async fn a_dropped_call_frees_its_slot_if_the_server_is_silent() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let options = MySqlConnectOptions::new().host("127.0.0.1").port(silent.local_addr().unwrap().port());
    let pool = MySqlPoolOptions::new().acquire_timeout(PATIENCE * 10).connect_lazy_with(options);
    assert!(timeout(MOMENT, Lent::from(&pool, true)).await.is_err());
    timeout(PATIENCE, pool.close()).await.expect("the slot is still in use");
}
