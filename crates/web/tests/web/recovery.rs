//! Requests that fail during an outage of the store leave little work behind.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use keylane_web::{Answer, Begun, Claim, IdempotencyLayer, IdempotencyStore, Redis, SqlStore, StoreError};
use tokio::{
    net::TcpListener,
    time::{Instant, sleep},
};
use tower::Layer;

use crate::{
    log::Log,
    stage::{Calls, counting, post, send},
};

struct CountsFrees<S>(S, Calls);

impl<S: IdempotencyStore> IdempotencyStore for CountsFrees<S> {
    fn begin<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Begun, StoreError>> {
        self.0.begin(claim)
    }

    fn finish<'a>(&'a self, claim: &'a Claim, answer: &'a Answer) -> BoxFuture<'a, Result<bool, StoreError>> {
        self.0.finish(claim, answer)
    }

    fn free<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<bool, StoreError>> {
        self.1.add();
        self.0.free(claim)
    }
}

/// The attempts to free keys in the ten seconds after 50 requests have failed, and in the shutdown that follows.
async fn frees_after_failures(store: impl IdempotencyStore) -> usize {
    let ((log, _guard), frees) = (Log::begin(), Calls::default());
    let layer =
        IdempotencyLayer::builder(CountsFrees(store, frees.clone()), "shop").single_caller().build().unwrap();
    let service = layer.layer(counting(&Calls::default()));
    let responses = join_all((0..50).map(|key| send(&service, post(&key.to_string(), "")))).await;
    assert!(responses.iter().all(|response| response.status() == 503));
    tokio::time::pause();
    sleep(Duration::from_secs(10)).await;
    let began = Instant::now();
    layer.drain().await;
    assert!(began.elapsed() < Duration::from_secs(3), "{:?}, {} calls", began.elapsed(), frees.count());
    assert_eq!(log.lines_with("keylane_web").len(), 1);
    frees.count()
}

#[tokio::test]
async fn a_claim_that_never_reached_redis_is_not_freed() {
    let redis = Redis::open("redis://127.0.0.1:9/").await.unwrap().timeout(Duration::from_secs(20));
    assert_eq!(frees_after_failures(redis).await, 0);
}

#[tokio::test]
async fn a_claim_that_never_reached_the_database_is_not_freed() {
    let pool = sqlx::PgPool::connect_lazy("postgres://127.0.0.1:9/").unwrap();
    let store = SqlStore::builder(pool).timeout(Duration::from_secs(1)).build().unwrap();
    assert_eq!(frees_after_failures(store).await, 0);
}

#[tokio::test]
async fn a_silent_store_gets_one_call_at_a_time() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let redis = Redis::open(&format!("redis://{}/", silent.local_addr().unwrap())).await.unwrap();
    let frees = frees_after_failures(redis).await;
    assert!((5..20).contains(&frees), "{frees}");
}

#[tokio::test]
async fn keys_are_still_freed_after_a_drain() {
    let (silent, frees) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Calls::default());
    let redis = Redis::open(&format!("redis://{}/", silent.local_addr().unwrap())).await.unwrap();
    let layer =
        IdempotencyLayer::builder(CountsFrees(redis, frees.clone()), "shop").single_caller().build().unwrap();
    layer.drain().await;
    assert_eq!(send(&layer.layer(counting(&Calls::default())), post("key", "")).await.status(), 503);
    tokio::time::pause();
    sleep(Duration::from_secs(5)).await;
    let before = frees.count();
    sleep(Duration::from_secs(5)).await;
    assert!(frees.count() > before, "no attempt after the first {before}");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_caller_can_match_the_errors_of_connecting() {
    let claim = crate::failures::claim(crate::stage::redis().await, &crate::stage::unique("errors")).await;
    let pool = sqlx::PgPool::connect_lazy("postgres://127.0.0.1:9/").unwrap();
    let store = SqlStore::builder(pool.clone()).timeout(Duration::from_millis(100)).build().unwrap();
    let error = store.begin(&claim).await.unwrap_err();
    assert!(matches!(error, StoreError::NoAnswer { .. }), "{error:?}");
    pool.close().await;
    let error = store.begin(&claim).await.unwrap_err();
    assert!(
        matches!(&error, StoreError::Store { source, .. } if source.is::<keylane_sql::SqlError>()),
        "{error:?}"
    );
}
