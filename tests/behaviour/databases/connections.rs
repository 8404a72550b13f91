//! The connections of the workers, as the server lists them.

use std::time::Duration;

use keylane::{Outbox, Running, Signal, admin::TroubleCause};
use sqlx::{AssertSqlSafe, Row};

use crate::{
    ledger::{Ledger, dealt, run_of},
    recorder::eventually,
    stage::{Stage, until_empty},
    target::{MariaDbTarget, MySqlTarget, Pool, PostgresTarget},
    user::User,
};

/// A server that lists its connections per user.
pub(crate) trait Doorman: User {
    /// The number of connections of an idle process: for polls, for heartbeats, and on PostgreSQL one that
    /// listens.
    const IDLE: i64;

    /// A pool of a new user with all rights. It opens no connection yet.
    fn pool_of(pool: &Pool<Self>, user: &str) -> impl Future<Output = Pool<Self>>;
    /// The number of connections of that user.
    fn connections(pool: &Pool<Self>, user: &str) -> impl Future<Output = i64>;
    /// Makes the login of the user invalid, cuts the user's connections, and gives the pool the new login.
    fn rotate(server: &Pool<Self>, user: &str, pool: &Pool<Self>) -> impl Future<Output = ()>;
    /// Makes the login of the user invalid, and cuts all of the user's connections but the oldest.
    fn lock_out(server: &Pool<Self>, user: &str) -> impl Future<Output = ()>;
    /// Runs statements about the user, outside of a transaction.
    fn order(server: &Pool<Self>, user: &str, text: &str) -> impl Future<Output = ()>;
    fn close_pool(pool: &Pool<Self>) -> impl Future<Output = ()>;
    /// Drops the user.
    fn dismiss(pool: &Pool<Self>, user: &str) -> impl Future<Output = ()>;
}

/// Runs the statements that a query lists, except for the first `$kept`.
macro_rules! cut {
    ($server:expr, $list:expr, $kept:literal) => {
        let cuts = async || sqlx::raw_sql(AssertSqlSafe($list)).fetch_all($server).await.ok();
        for cut in &eventually("a list of connections", cuts).await[$kept..] {
            // A connection that has ended by itself is not a failure.
            drop(sqlx::raw_sql(AssertSqlSafe(cut.get::<String, _>(0))).execute($server).await);
        }
    };
}

macro_rules! doorman {
    ($($target:ty: $options:ty, $make:literal, $count:literal, $drop:literal,
        $rotate:literal, $cut:literal, $renew:expr, $idle:literal;)*) => {$(
        impl Doorman for $target {
            const IDLE: i64 = $idle;

            async fn pool_of(pool: &Pool<Self>, user: &str) -> Pool<Self> {
                Self::order(pool, user, $make).await;
                let options = (*pool.connect_options()).clone().username(user).password("first");
                <$options>::new().max_connections(3).connect_lazy_with(options)
            }

            async fn connections(pool: &Pool<Self>, user: &str) -> i64 {
                // MySQL fails if another session sends an invalid text meanwhile.
                let count = async || {
                    let count = AssertSqlSafe($count.replace("{user}", user));
                    sqlx::raw_sql(count).fetch_one(pool).await.ok()
                };
                eventually("a list of connections", count).await.get(0)
            }

            async fn rotate(server: &Pool<Self>, user: &str, pool: &Pool<Self>) {
                let renew: fn(_, &str) -> _ = $renew;
                pool.set_connect_options(renew((*pool.connect_options()).clone(), user));
                Self::order(server, user, $rotate).await;
                cut!(server, $cut.replace("{user}", user), 0);
            }

            async fn lock_out(server: &Pool<Self>, user: &str) {
                Self::order(server, user, $rotate).await;
                cut!(server, $cut.replace("{user}", user), 1);
            }

            async fn close_pool(pool: &Pool<Self>) {
                pool.close().await;
            }

            async fn dismiss(pool: &Pool<Self>, user: &str) {
                Self::order(pool, user, $drop).await;
            }

            async fn order(server: &Pool<Self>, user: &str, text: &str) {
                let orders = AssertSqlSafe(text.replace("{user}", user));
                sqlx::raw_sql(orders).execute(server).await.unwrap();
            }
        }
    )*};
}

doorman! {
    PostgresTarget: sqlx::postgres::PgPoolOptions,
        "CREATE ROLE {user} LOGIN SUPERUSER PASSWORD 'first'",
        "SELECT count(*) FROM pg_stat_activity WHERE usename = '{user}'",
        "DROP ROLE {user}; DROP ROLE IF EXISTS {user}_next",
        // This server asks for no password, so another role replaces the first.
        "ALTER ROLE {user} NOLOGIN; CREATE ROLE {user}_next LOGIN SUPERUSER",
        "SELECT 'SELECT pg_terminate_backend(' || pid || ')' FROM pg_stat_activity WHERE usename = '{user}' ORDER BY backend_start",
        |options: sqlx::postgres::PgConnectOptions, user| options.username(&format!("{user}_next")), 3;
    MariaDbTarget: sqlx::mysql::MySqlPoolOptions,
        "CREATE USER {user} IDENTIFIED BY 'first'; GRANT ALL ON *.* TO {user}",
        "SELECT count(*) FROM information_schema.processlist WHERE user = '{user}'",
        "DROP USER {user}",
        "ALTER USER {user} IDENTIFIED BY 'second'",
        "SELECT concat('KILL ', id) FROM information_schema.processlist WHERE user = '{user}' ORDER BY id",
        |options: sqlx::mysql::MySqlConnectOptions, _| options.password("second"), 2;
    MySqlTarget: sqlx::mysql::MySqlPoolOptions,
        "CREATE USER {user} IDENTIFIED BY 'first'; GRANT ALL ON *.* TO {user}",
        "SELECT count(*) FROM information_schema.processlist WHERE user = '{user}'",
        "DROP USER {user}",
        "ALTER USER {user} IDENTIFIED BY 'second'",
        "SELECT concat('KILL ', id) FROM information_schema.processlist WHERE user = '{user}' ORDER BY id",
        |options: sqlx::mysql::MySqlConnectOptions, _| options.password("second"), 2;
}

/// A process on the connections of this pool.
pub(crate) async fn run_on<T: User>(
    stage: &Stage<T>,
    pool: Pool<T>,
    ledger: &Ledger,
) -> (Outbox<T::Db>, Running) {
    let builder = Outbox::builder(pool).config(stage.config.clone()).observer(stage.signals.clone());
    let outbox = builder.handler(ledger.keeper("bookkeeper")).build().await.unwrap();
    let running = outbox.start().await.unwrap();
    (outbox, running)
}

pub(crate) async fn a_shutdown_closes_its_connections<T: Doorman>(stage: &Stage<T>) {
    let (ledger, user) = (Ledger::default(), format!("u{}", stage.unique()));
    let pool = T::pool_of(&stage.pool, &user).await;
    let (outbox, running) = run_on(stage, pool, &ledger).await;
    stage.schedule(&outbox, &run_of("order-1", 3)).await;
    ledger.until_done(3).await;
    until_empty(&outbox).await;
    assert!(T::connections(&stage.pool, &user).await >= 3, "the workers have connections of their own");
    assert!(running.shutdown().await.graceful);
    // The server needs a moment to notice.
    eventually("no connection of the workers", async || {
        (T::connections(&stage.pool, &user).await == 0).then_some(())
    })
    .await;
    // The outbox lives on and can start again.
    let running = outbox.start().await.unwrap();
    stage.schedule(&outbox, &run_of("order-2", 3)).await;
    ledger.until_done(6).await;
    running.shutdown().await;
    drop(outbox);
    T::dismiss(&stage.pool, &user).await;
}

pub(crate) async fn an_idle_process_holds_few_connections<T: Doorman>(stage: &Stage<T>) {
    let (ledger, user) = (Ledger::default(), format!("u{}", stage.unique()));
    let pool = T::pool_of(&stage.pool, &user).await;
    let mut config = stage.config.clone();
    // As by default, the replies to heartbeats come often enough to be the only views of the cluster.
    config.cluster.rebalance_interval = Duration::from_secs(2);
    // Pauses are read over another connection whenever a poll is late, which a short interval makes usual under load.
    config.delivery.poll_interval = Duration::from_secs(2);
    let builder = Outbox::builder(pool).config(config).observer(stage.signals.clone());
    let outbox = builder.handler(ledger.keeper("bookkeeper")).build().await.unwrap();
    let running = outbox.start().await.unwrap();
    stage.schedule(&outbox, &run_of("order-1", 3)).await;
    ledger.until_done(3).await;
    until_empty(&outbox).await;
    let held = async || T::connections(&stage.pool, &user).await;
    assert!(held().await > T::IDLE, "one to settle, one for all else");
    eventually("few connections", async || (held().await <= T::IDLE).then_some(())).await;
    // No work by the clock opens another connection.
    let answered = |signal: &Signal| matches!(signal, Signal::BeatAnswered);
    let so_far = stage.signals.count(answered);
    stage.signals.at_least(so_far + 5, "beats", answered).await;
    assert_eq!(held().await, T::IDLE);
    running.shutdown().await;
    drop(outbox);
    T::dismiss(&stage.pool, &user).await;
}

pub(crate) async fn new_credentials_of_the_pool_are_taken_up<T: Doorman>(stage: &Stage<T>) {
    let (ledger, user) = (Ledger::default(), format!("u{}", stage.unique()));
    let pool = T::pool_of(&stage.pool, &user).await;
    let (outbox, running) = run_on(stage, pool.clone(), &ledger).await;
    stage.schedule(&outbox, &run_of("order-1", 3)).await;
    ledger.until_done(3).await;
    T::rotate(&stage.pool, &user, &pool).await;
    stage.schedule(&outbox, &run_of("order-2", 3)).await;
    ledger.until_done(6).await;
    until_empty(&outbox).await;
    assert!(running.shutdown().await.graceful);
    drop((outbox, pool));
    T::dismiss(&stage.pool, &user).await;
}

pub(crate) async fn idle_connections_close_with_the_pool<T: Doorman>(stage: &Stage<T>) {
    let (ledger, user) = (Ledger::default(), format!("u{}", stage.unique()));
    let pool = T::pool_of(&stage.pool, &user).await;
    let (outbox, running) = run_on(stage, pool.clone(), &ledger).await;
    T::close_pool(&pool).await;
    stage.schedule(&stage.outbox([]).await, &run_of("order-1", 3)).await;
    ledger.until_done(3).await;
    assert_eq!(stage.signals.count(|signal| matches!(signal, Signal::StoreFailed { .. })), 0);
    assert!(running.shutdown().await.graceful, "the workers have not noticed");
    drop(outbox);
    T::dismiss(&stage.pool, &user).await;

    let pool = T::pool_of(&stage.pool, &user).await;
    let producer = Outbox::builder(pool.clone()).config(stage.config.clone()).build().await.unwrap();
    producer.transaction(async |tx| producer.schedule(tx, &run_of("order-2", 1)[0]).await).await.unwrap();
    producer.admin().counts().await.unwrap();
    T::close_pool(&pool).await;
    let has_none = async || (T::connections(&stage.pool, &user).await == 0).then_some(());
    eventually("no connection", has_none).await;
    // The notification of a commit can connect after the pool has closed, too.
    producer.admin().counts().await.unwrap();
    eventually("no connection after a late call", has_none).await;
    drop(producer);
    T::dismiss(&stage.pool, &user).await;
}

pub(crate) async fn a_refused_login_shares_the_open_connections<T: Doorman>(stage: &Stage<T>) {
    let (ledger, user) = (Ledger::default(), format!("u{}", stage.unique()));
    let (outbox, running) = run_on(stage, T::pool_of(&stage.pool, &user).await, &ledger).await;
    stage.schedule(&outbox, &run_of("order-1", 3)).await;
    until_empty(&outbox).await;
    T::lock_out(&stage.pool, &user).await;
    let producer = stage.outbox([]).await;
    stage.schedule(&producer, &run_of("order-2", 3)).await;
    ledger.until_done(6).await;
    assert_eq!(ledger.assert_in_order(), 6);
    // On a busy machine, a call that lost its connection is listed instead, until the next one succeeds.
    let is_named = async || {
        let worker = producer.admin().overview().await.unwrap().troubled.pop();
        worker.filter(|worker| worker.trouble.cause == TroubleCause::Login)
    };
    let trouble = eventually("the worker to name its login", is_named).await.trouble;
    assert!(trouble.last_error.contains(&user), "{trouble}");
    assert!(running.shutdown().await.graceful);
    assert_eq!(stage.signals.count(|signal| matches!(signal, Signal::Left { .. })), 1);
    assert!(outbox.start().await.is_err(), "a start still needs a valid login");
    drop(outbox);
    T::dismiss(&stage.pool, &user).await;
}

/// With these delays a report is often queued for the only connection as the session ends, and outlasts any wait for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn postgres_a_slow_report_does_not_take_the_connection_for_leaving() {
    let mut stage = Stage::<PostgresTarget>::open().await.unwrap();
    stage.config.cluster.heartbeat_interval = Duration::from_millis(100);
    stage.config.cluster.graceful_shutdown_timeout = Duration::from_secs(60);
    let (ledger, user) = (Ledger::default(), format!("u{}", stage.unique()));
    let (outbox, running) = run_on(&stage, PostgresTarget::pool_of(&stage.pool, &user).await, &ledger).await;
    stage.schedule(&outbox, &run_of("order-1", 1)).await;
    until_empty(&outbox).await;
    PostgresTarget::lock_out(&stage.pool, &user).await;
    let admin = stage.outbox([]).await.admin();
    let is_named = async || {
        let worker = admin.overview().await.unwrap().troubled.pop();
        worker.filter(|worker| worker.trouble.cause == TroubleCause::Login)
    };
    eventually("the worker to name its login", is_named).await;
    let delay = "CREATE FUNCTION {outbox}nap() RETURNS trigger LANGUAGE plpgsql AS \
                 'BEGIN PERFORM pg_sleep(TG_ARGV[0]::float); RETURN NULL; END'";
    stage.execute(delay).await;
    for trigger in [
        "TRIGGER nap AFTER UPDATE ON {outbox}partition EXECUTE FUNCTION {outbox}nap('0.2')",
        "TRIGGER nap AFTER UPDATE ON {outbox}instance EXECUTE FUNCTION {outbox}nap('0.2')",
        "TRIGGER report AFTER UPDATE OF report ON {outbox}instance EXECUTE FUNCTION {outbox}nap('1')",
    ] {
        stage.execute(&format!("CREATE {trigger}")).await;
    }
    let reporting = "SELECT 1 FROM pg_stat_activity WHERE usename = $1 AND wait_event = 'PgSleep' \
                     AND query LIKE '%SET report%' AND now() - query_start > '0.4 s'";
    let is_reporting = async || sqlx::query(reporting).bind(&user).fetch_optional(&stage.pool).await.unwrap();
    eventually("a report in flight", is_reporting).await;
    assert!(running.shutdown().await.graceful);
    assert_eq!(stage.signals.count(|signal| matches!(signal, Signal::Left { .. })), 1);
    drop(outbox);
    PostgresTarget::dismiss(&stage.pool, &user).await;
    stage.erase().await;
}

pub(crate) async fn a_login_that_works_again_ends_its_trouble<T: Doorman>(stage: &Stage<T>) {
    let (ledger, user) = (Ledger::default(), format!("u{}", stage.unique()));
    let (outbox, running) = run_on(stage, T::pool_of(&stage.pool, &user).await, &ledger).await;
    let [refuse, admit] = match <T::Db as keylane::database::Database>::NAME {
        "PostgreSQL" => ["ALTER ROLE {user} NOLOGIN", "ALTER ROLE {user} LOGIN"],
        _ => ["ALTER USER {user} IDENTIFIED BY 'second'", "ALTER USER {user} IDENTIFIED BY 'first'"],
    };
    let producer = stage.outbox([]).await;
    stage.schedule(&producer, &run_of("order-1", 1)).await;
    until_empty(&producer).await;
    // Only the service's own call needs a new connection. The workers have theirs.
    T::order(&stage.pool, &user, refuse).await;
    assert!(outbox.admin().overview().await.is_err());
    let troubled = async || producer.admin().overview().await.unwrap().troubled;
    eventually("the worker to name its login", async || troubled().await.pop()).await;
    T::order(&stage.pool, &user, admit).await;
    eventually("the end of the trouble", async || troubled().await.is_empty().then_some(())).await;
    running.shutdown().await;
    drop(outbox);
    T::dismiss(&stage.pool, &user).await;
}

pub(crate) async fn a_busy_worker_needs_four_connections<T: Doorman>(stage: &Stage<T>) {
    let (ledger, user) = (Ledger::default(), format!("u{}", stage.unique()));
    let (_peer, peer) = stage.run([ledger.keeper("bookkeeper")]).await;
    let mut config = stage.config.clone();
    config.cluster.early_takeover = true;
    let builder = Outbox::builder(T::pool_of(&stage.pool, &user).await).config(config);
    let outbox =
        builder.observer(stage.signals.clone()).handler(ledger.keeper("bookkeeper")).build().await.unwrap();
    let running = outbox.start().await.unwrap();
    stage.signals.at_least(1, "a lock", |signal| matches!(signal, Signal::SessionLockHeld)).await;
    let mut held = Vec::new();
    for round in 1..=21 {
        stage.schedule(&outbox, &dealt(20, 1)).await;
        ledger.until_done(20 * round).await;
        held.push(T::connections(&stage.pool, &user).await);
    }
    // The server lists a closed connection for a moment longer.
    held.sort_unstable();
    assert!(held[held.len() / 2] <= 4, "{held:?}");
    running.shutdown().await;
    peer.shutdown().await;
    T::dismiss(&stage.pool, &user).await;
}

pub(crate) async fn delivery_continues_when_connections_are_refused<T: Doorman>(stage: &Stage<T>) {
    let (ledger, user) = (Ledger::default(), format!("u{}", stage.unique()));
    let pool = T::pool_of(&stage.pool, &user).await;
    let limit = match <T::Db as keylane::database::Database>::NAME {
        "PostgreSQL" => {
            "ALTER ROLE {user} NOSUPERUSER CONNECTION LIMIT 2; GRANT pg_read_all_data, pg_write_all_data TO {user}"
        }
        _ => "ALTER USER {user} WITH MAX_USER_CONNECTIONS 2",
    };
    T::order(&stage.pool, &user, limit).await;
    let (outbox, running) = run_on(stage, pool, &ledger).await;
    stage.schedule(&outbox, &dealt(20, 3)).await;
    ledger.until_done(60).await;
    until_empty(&outbox).await;
    assert!(running.shutdown().await.graceful);
    assert_eq!(ledger.assert_in_order(), 60);
    T::dismiss(&stage.pool, &user).await;
}
