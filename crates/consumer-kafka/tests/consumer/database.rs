//! Which failures around the inbox's database are the message's fault, and that every wait for it ends.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use keylane_consumer::{
    HandlerError, Inbox, InboxDatabase, Message, RetryPolicy, TransactionalMessageHandler,
};
use keylane_sql::{Family, Kind};
use keylane_testkit::{tables, url};
use sqlx::{MySql, Postgres, pool::PoolOptions};
use tokio::{sync::Semaphore, time::sleep};

use crate::{
    broker,
    log::Log,
    proxy::{Link, Proxy},
    scene::{Scene, Script, reasons},
    stage::{Effects, skip_seconds, until},
};

pub(crate) const POSTGRES: &str = "KEYLANE_TEST_POSTGRES_URL";
const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn inbox_at<DB: InboxDatabase>(url: &str, prefix: &str, connections: u32) -> Inbox<DB> {
    let pool = PoolOptions::new().max_connections(connections).connect_lazy(url).unwrap();
    Inbox::builder(pool).table_prefix(prefix).build().unwrap()
}

/// Waits for the gate to close, and then runs the body of the message as SQL.
#[derive(Clone)]
struct Gated {
    calls: Arc<AtomicUsize>,
    gate: Arc<Semaphore>,
}

impl Gated {
    fn new() -> Self {
        Self { calls: Arc::default(), gate: Arc::new(Semaphore::new(0)) }
    }
}

impl<DB: InboxDatabase> TransactionalMessageHandler<DB> for Gated {
    async fn handle(&self, tx: &mut DB::Connection, message: &Message) -> Result<(), HandlerError> {
        self.calls.fetch_add(1, SeqCst);
        let _ = self.gate.acquire().await;
        let sql = str::from_utf8(message.payload())?;
        let result = DB::script(tx, sql).await;
        if sql.ends_with("-- ignored") { Ok(()) } else { Ok(result?) }
    }
}

fn selects(range: std::ops::Range<usize>) -> impl Iterator<Item = String> {
    range.map(|number| format!("SELECT {number}"))
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn waiting_for_a_connection_is_reported_and_is_no_attempt() {
    let (scene, effects) = (Scene::new().await, Effects::new().await);
    let inbox = inbox_at::<Postgres>(&url(POSTGRES), &effects.prefix, 1);
    let held = inbox.pool().acquire().await.unwrap();
    scene.send(selects(0..5)).await;
    let builder = scene.builder(|config| config.handler_timeout(4 * SECOND).retry(RetryPolicy::never()));
    let running = builder.transactional(&scene.topic, inbox, Script::accepting()).start().unwrap();
    until(|| reasons(&running) == ["inbox_unavailable"]).await;
    drop(held);
    scene.until_committed(5).await;
    assert_eq!(scene.letters().await, [""; 0]);
    effects.end().await;
}

async fn an_outage_during_calls_is_no_attempt(link: Link) {
    let (log, _guard) = Log::begin();
    let (scene, effects, proxy) = (Scene::new().await, Effects::new().await, Proxy::to(POSTGRES).await);
    scene.send(selects(0..100)).await;
    let (inbox, handler) = (inbox_at::<Postgres>(&proxy.url, &effects.prefix, 4), Gated::new());
    let builder = scene.builder(|config| config.handler_timeout(5 * SECOND).retry(RetryPolicy::never()));
    let running = builder.transactional(&scene.topic, inbox, handler.clone()).start().unwrap();
    until(|| handler.calls.load(SeqCst) > 0).await;
    proxy.set(link);
    handler.gate.close();
    sleep(7 * SECOND).await;
    until(|| reasons(&running) == ["inbox_unavailable"]).await;
    proxy.set(Link::Up);
    scene.until_committed(100).await;
    let (letters, warnings) = (scene.letters().await.len(), log.lines_with("WARN keylane").len());
    assert!(letters == 0 && warnings < 10, "{letters} dead letters, {warnings} warnings");
    assert!(!log.lines_with("[ALERT]").is_empty());
    until(|| reasons(&running).is_empty()).await;
    effects.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_database_that_is_down_makes_no_dead_letter_and_few_log_lines() {
    an_outage_during_calls_is_no_attempt(Link::Down).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_database_that_stalls_makes_no_dead_letter() {
    an_outage_during_calls_is_no_attempt(Link::Frozen).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_message_whose_transaction_can_never_commit_becomes_a_dead_letter() {
    let (scene, effects) = (Scene::new().await, Effects::new().await);
    effects.execute("ALTER TABLE {}effect ADD UNIQUE (event_id)").await;
    effects
        .execute(
            "ALTER TABLE {}effect ADD FOREIGN KEY (key) REFERENCES {}effect (event_id) INITIALLY DEFERRED",
        )
        .await;
    let insert = |parent| format!("INSERT INTO {}effect VALUES ('a', '{parent}')", effects.prefix);
    let unsupported = "CREATE TEMP TABLE t (n int); \
        CREATE FUNCTION pg_temp.no() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE feature_not_supported; END'; \
        CREATE CONSTRAINT TRIGGER no AFTER INSERT ON t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pg_temp.no(); \
        INSERT INTO t VALUES (1)";
    let messages = [
        ("deferred", insert("missing")),
        ("unsupported", unsupported.to_owned()),
        ("aborted", "SELECT missing -- ignored".to_owned()),
        ("disconnects", "SELECT pg_terminate_backend(pg_backend_pid())".to_owned()),
        ("sound", insert("a")),
    ];
    broker::send(&scene.topic, messages.map(|(id, sql)| ("key".to_owned(), id.to_owned(), sql))).await;
    let (inbox, handler) = (inbox_at::<Postgres>(&url(POSTGRES), &effects.prefix, 1), Gated::new());
    handler.gate.close();
    let _running = scene
        .builder(|config| config.batch_size(4))
        .transactional(&scene.topic, inbox, handler)
        .start()
        .unwrap();
    scene.until_committed(5).await;
    assert_eq!(scene.letters().await, ["deferred", "unsupported", "aborted", "disconnects"]);
    assert_eq!(broker::headers(&broker::read(&scene.dead).await[0])["keylane-attempts"], "3");
    assert_eq!(effects.counts().await, [("a".to_owned(), 1)]);
    effects.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_statement_that_never_returns_ends_as_a_timeout() {
    let (scene, effects) = (Scene::new().await, Effects::new().await);
    scene.send(["SELECT pg_sleep(200)"]).await;
    let (inbox, handler) = (inbox_at::<Postgres>(&url(POSTGRES), &effects.prefix, 1), Gated::new());
    handler.gate.close();
    let builder = scene.builder(|config| config.handler_timeout(SECOND / 5).retry(RetryPolicy::never()));
    let _running = builder.transactional(&scene.topic, inbox, handler).start().unwrap();
    scene.until_committed(1).await;
    assert_eq!(broker::headers(&broker::read(&scene.dead).await[0])["keylane-error-kind"], "timeout");
    effects.end().await;
}

/// A member's sessions stay open with the rows of two messages. Its successor has one connection.
async fn after_a_freeze<DB: InboxDatabase>(variable: &str, server_ends_them: bool) {
    let (scene, proxy, prefix) = (Scene::new().await, Proxy::to(variable).await, tables::prefix("tf"));
    let inbox = inbox_at::<DB>(&url(variable), &prefix, 1);
    inbox.migrate().await.unwrap();
    let settings = session_settings(&inbox).await;
    scene.send(selects(0..2)).await;
    let (handler, timeout) = (Gated::new(), if server_ends_them { 3 * SECOND } else { 600 * SECOND });
    let builder = scene.builder(|config| config.handler_timeout(timeout).shutdown_timeout(Duration::ZERO));
    let frozen = builder.transactional(&scene.topic, inbox_at::<DB>(&proxy.url, &prefix, 2), handler.clone());
    let frozen = frozen.start().unwrap();
    until(|| handler.calls.load(SeqCst) >= 2).await;
    proxy.set(Link::Frozen);
    frozen.shutdown().await;

    scene.send(selects(2..22)).await;
    let script = Script::accepting();
    let builder = scene.builder(|config| config.retry(RetryPolicy::never()));
    let successor = builder.transactional(&scene.topic, inbox.clone(), script.clone()).start().unwrap();
    if !server_ends_them {
        until(|| script.handled().len() == 20 && reasons(&successor) == ["messages_held"]).await;
        proxy.set(Link::Down);
    }
    scene.until_committed(22).await;
    assert_eq!((script.handled().len(), scene.letters().await.len()), (22, 0));
    assert_eq!(session_settings(&inbox).await, settings, "the pool has the same session, unchanged");
    tables::end(inbox.pool(), &prefix, &["message", "meta"]).await;
}

async fn session_settings<DB: InboxDatabase>(inbox: &Inbox<DB>) -> String {
    let sql = match DB::DIALECT.family {
        Family::MySql => "SELECT concat_ws(' ', connection_id(), @@wait_timeout, @@innodb_lock_wait_timeout)",
        _ => {
            "SELECT pg_backend_pid() || string_agg(setting, ' ') FROM pg_settings WHERE name LIKE '%timeout'"
        }
    };
    let mut conn = inbox.pool().acquire().await.unwrap();
    DB::query(&mut conn, sql, Vec::new(), &[Kind::Text], false).await.unwrap()[0].take_text(0)
}

async fn after_a_freeze_on_each_server(server_ends_them: bool) {
    tokio::join!(
        after_a_freeze::<Postgres>(POSTGRES, server_ends_them),
        after_a_freeze::<MySql>("KEYLANE_TEST_MARIADB_URL", server_ends_them),
        async {
            if std::env::var("KEYLANE_TEST_MYSQL_SKIP").is_err() {
                after_a_freeze::<MySql>("KEYLANE_TEST_MYSQL_URL", server_ends_them).await;
            }
        },
    );
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_transactions_of_a_frozen_member_block_only_their_messages() {
    after_a_freeze_on_each_server(false).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_server_ends_the_transactions_of_a_frozen_member() {
    after_a_freeze_on_each_server(true).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn behind_a_pooler_the_handler_keeps_the_lock_timeout_of_its_session() {
    let (scene, prefix) = (Scene::new().await, tables::prefix("tp"));
    scene.send(["DO $$ BEGIN ASSERT current_setting('lock_timeout') = '0'; END $$"]).await;
    let pooler: sqlx::postgres::PgConnectOptions =
        url("KEYLANE_TEST_PGBOUNCER_TRANSACTION_URL").parse().unwrap();
    let pool = sqlx::PgPool::connect_lazy_with(pooler.extra_float_digits(None).statement_cache_capacity(0));
    let (inbox, handler) = (Inbox::builder(pool).table_prefix(&*prefix).build().unwrap(), Gated::new());
    inbox.migrate().await.unwrap();
    handler.gate.close();
    let _running =
        scene.builder(|config| config).transactional(&scene.topic, inbox.clone(), handler).start().unwrap();
    scene.until_committed(1).await;
    assert_eq!(scene.letters().await, [""; 0]);
    tables::end(inbox.pool(), &prefix, &["message", "meta"]).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_conflict_with_another_transaction_is_no_attempt() {
    let (scene, effects, handler) = (Scene::new().await, Effects::new().await, Gated::new());
    scene.send(["DO $$ BEGIN RAISE serialization_failure; END $$"]).await;
    handler.gate.close();
    let builder = scene.builder(|config| config.retry(RetryPolicy::never()));
    let running =
        builder.transactional(&scene.topic, effects.inbox.clone(), handler.clone()).start().unwrap();
    until(|| handler.calls.load(SeqCst) > 5).await;
    running.shutdown().await;
    assert_eq!(scene.letters().await, [""; 0]);
    effects.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn slow_handlers_that_hold_the_pool_are_no_outage_of_the_inbox() {
    let (log, _guard) = Log::begin();
    let (scene, other, effects) = (Scene::new().await, broker::topic_of(1).await, Effects::new().await);
    let pool = PoolOptions::<Postgres>::new().max_connections(2).acquire_timeout(3 * SECOND);
    let inbox = Inbox::builder(pool.connect_lazy(&url(POSTGRES)).unwrap());
    let (inbox, slow) = (inbox.table_prefix(&*effects.prefix).build().unwrap(), Gated::new());
    scene.send(selects(0..5)).await;
    let builder = scene.builder(|config| config.handler_timeout(600 * SECOND));
    let builder = builder.transactional(&scene.topic, inbox.clone(), slow.clone());
    let _running = builder.claimed(&other, inbox, Script::accepting()).start().unwrap();
    until(|| slow.calls.load(SeqCst) == 2).await;
    crate::scene::send(&other, ["shares the pool"]).await;
    sleep(SECOND).await;
    skip_seconds(40).await;
    assert_eq!(log.lines_with("[ALERT]"), [""; 0]);
    slow.gate.close();
    scene.until_committed(5).await;
    assert_eq!(scene.letters().await, [""; 0]);
    effects.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_slow_call_does_not_prolong_an_outage_of_the_inbox() {
    let (log, _guard) = Log::begin();
    let (scene, effects, slow) = (Scene::new().await, Effects::new().await, Gated::new());
    effects.execute("ALTER TABLE {}message RENAME TO {}moved").await;
    scene.send(selects(0..1)).await;
    let builder = scene.builder(|config| config.handler_timeout(600 * SECOND));
    let running = builder.transactional(&scene.topic, effects.inbox.clone(), slow.clone()).start().unwrap();
    until(|| !log.lines_with("a message waits").is_empty()).await;
    effects.execute("ALTER TABLE {}moved RENAME TO {}message").await;
    until(|| slow.calls.load(SeqCst) == 1).await;
    skip_seconds(12).await;
    assert!(!reasons(&running).contains(&"inbox_unavailable".into()));
    slow.gate.close();
    scene.until_committed(1).await;
    effects.end().await;
}
