//! A database that is unavailable for part of a lease.

use std::time::Duration;

use keylane_lock::{LockClient, LockError};
use keylane_testkit::log::Log;
use sqlx::mysql::MySqlPoolOptions;
use tokio::time::{sleep, timeout};

use crate::{
    answers::Remote,
    relay::Relay,
    stage::{LONG, Stage},
    target::{OnMariaDb, OnMySql, OnPostgres, PATIENCE},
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
    let (log, _guard) = Log::begin();
    tokio::join!(
        abandoned::<OnPostgres>(false),
        abandoned::<OnPostgres>(true),
        abandoned::<OnMariaDb>(false),
        abandoned::<OnMariaDb>(true)
    );
    assert_eq!(log.lines_with("ticket names").len(), 2);
}

/// Lets requests time out until a warning appears, and three more. Returns all warnings.
async fn warnings_of(pool: sqlx::PgPool, prefix: &str) -> Vec<String> {
    let (log, _guard) = Log::begin();
    let builder = LockClient::builder(pool).table_prefix(prefix).lease(Duration::from_secs(8));
    let locks = builder.timeout(Duration::from_millis(200)).build().unwrap();
    let times_out = async || {
        let error = locks.lock("one").await.unwrap_err();
        assert!(matches!(error, LockError::TimedOut { .. }), "{error}");
        assert!(error.to_string().contains("the database is unavailable"), "{error}");
    };
    let logged = async {
        while log.lines_with("keylane_lock").is_empty() {
            times_out().await;
        }
    };
    timeout(PATIENCE, logged).await.expect("nothing is logged");
    for _ in 0..3 {
        times_out().await;
    }
    log.lines_with("keylane_lock")
}

#[tokio::test]
async fn a_database_that_refuses_connections_is_logged_once() {
    let pool = sqlx::PgPool::connect_lazy("postgres://app:hunter2@127.0.0.1:9/shop").unwrap();
    let lines = warnings_of(pool, "lock_").await;
    assert!(matches!(&lines[..], [line] if line.contains("no connection")), "{lines:?}");
    assert!(!lines[0].contains("hunter2"));
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_read_only_database_is_logged_once() {
    let stage = Stage::<OnPostgres>::new().await.unwrap();
    let options = (*stage.locks.pool().connect_options()).clone();
    let pool = sqlx::PgPool::connect_with(options.options([("default_transaction_read_only", "on")]));
    let lines = warnings_of(pool.await.unwrap(), &stage.prefix).await;
    assert!(
        matches!(&lines[..], [line] if line.contains("read-only") && line.contains("25006")),
        "{lines:?}"
    );
    stage.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_held_lock_is_no_outage() {
    let stage = Stage::<OnPostgres>::with("READ COMMITTED", LONG).await.unwrap();
    let (log, _guard) = Log::begin();
    let mut holder = stage.begin().await;
    stage.locks.lock_in(&mut holder, "one").await.unwrap();
    assert!(stage.locks.request("one").try_lock().await.unwrap().is_none());
    stage.locks.request("one").timeout(Duration::from_millis(300)).lock().await.unwrap_err();
    holder.commit().await.unwrap();
    assert_eq!(log.lines_with("keylane_lock"), [""; 0]);
    stage.end().await;
}

/// The limit is the user's, because other tests share the server.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn calls_outlast_a_server_without_free_connections() {
    let stage = Stage::<OnMariaDb>::with("READ COMMITTED", LONG).await.unwrap();
    let (log, _guard) = Log::begin();
    // The server counts only the sessions that were opened under a limit.
    stage.execute("CREATE USER {} IDENTIFIED BY 'secret' WITH MAX_USER_CONNECTIONS 100").await;
    stage.execute("GRANT ALL ON {}ticket TO {}; GRANT ALL ON {}resource TO {}").await;
    let options = (*stage.locks.pool().connect_options()).clone().username(&stage.prefix).password("secret");
    let pool = MySqlPoolOptions::new().before_acquire(|_, _| Box::pin(async { Ok(false) }));
    let builder = LockClient::builder(pool.connect_lazy_with(options)).table_prefix(stage.prefix.as_str());
    let locks = builder.lease(LONG).timeout(PATIENCE).build().unwrap();
    let holder = locks.lock("one").await.unwrap();

    // The session of the ticket names takes that one.
    stage.execute("ALTER USER {} WITH MAX_USER_CONNECTIONS 1").await;
    let (next, released) = tokio::join!(locks.lock("one"), async {
        let released = holder.release().await;
        stage.execute("ALTER USER {} WITH MAX_USER_CONNECTIONS 0").await;
        released
    });
    next.unwrap().release().await.unwrap();
    assert!(released.unwrap_err().is_retryable());
    assert_eq!(log.lines_with("code 1226").len(), 1, "{:?}", log.lines_with(""));
    stage.execute("DROP USER {}").await;
    stage.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_failed_release_is_retried_until_the_lease_ends() {
    let stage = Stage::<OnPostgres>::new().await.unwrap();
    for outlasts_lease in [false, true] {
        let (locks, relay) = client(&stage, LONG).await;
        let holder = locks.lock("one").await.unwrap();
        relay.leave();
        holder.release().await.unwrap_err();
        if outlasts_lease {
            tokio::time::pause();
            tokio::time::advance(LONG).await;
            tokio::time::resume();
        }
        relay.come_back();
        sleep(Duration::from_secs(1)).await;
        stage.queued("one", usize::from(outlasts_lease)).await;
    }
    stage.end().await;
}

/// An owner's other entry must not delay a release either: here it waits to enter again.
async fn silent_release<T: Remote>(is_entering: bool) {
    const LEASE: Duration = Duration::from_secs(60);
    let stage = Stage::<T>::new().await.unwrap();
    let (locks, relay) = client(&stage, LEASE).await;
    let request = || locks.request("one").owner("job").lock();
    let guard = request().await.unwrap();
    relay.freeze();
    let mut entering = Box::pin(request());
    if is_entering {
        assert!(futures::poll!(&mut entering).is_pending());
    }
    // Virtual time, so that the load of the machine does not count.
    tokio::time::pause();
    let began = tokio::time::Instant::now();
    let released = timeout(LEASE + LEASE / 10, guard.release()).await;
    let waited = began.elapsed();
    tokio::time::resume();
    let error = released.expect("the release has outlasted its lease").unwrap_err();
    assert!(error.is_retryable() && waited >= LEASE, "{error} after {waited:?}");
    stage.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_release_waits_for_a_silent_database_for_one_lease() {
    for is_entering in [false, true] {
        silent_release::<OnPostgres>(is_entering).await;
        silent_release::<OnMariaDb>(is_entering).await;
    }
}
