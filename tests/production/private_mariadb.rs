//! Global settings of MariaDB, on a server that only this test uses.

use std::{
    env,
    marker::PhantomData,
    path::{Path, PathBuf},
    process::Stdio,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
    time::Duration,
};

use keylane::{
    CircuitBreaker, HandlerError, Mode, Outbox, Registration, RetryPolicy, Signal,
    admin::{Filter, Status},
    inner::Tables,
    partition::Partition,
};
use sqlx::{ConnectOptions, Executor, MySql, MySqlConnection, MySqlPool, mysql::MySqlConnectOptions};
use tokio::process::{Child, Command};

use crate::{
    demoted::{Run, only_attempt},
    ledger::{Ledger, dealt},
    recorder::{Recorder, bounded, eventually},
    stage::{quick_config, until_count, until_empty},
    target::MariaDbTarget,
};

fn program(name: &str, directory: &Path) -> Command {
    let user = std::process::Command::new("id").arg("-un").output().unwrap().stdout;
    let mut command = Command::new(name);
    command.env("PATH", env::var("PATH").unwrap() + ":/usr/sbin:/usr/local/sbin");
    command.args(["--no-defaults", "--innodb-log-file-size=8M"]);
    command.arg(format!("--user={}", String::from_utf8(user).unwrap().trim()));
    command.arg(format!("--datadir={}", directory.display()));
    // A starting server deletes the temporary tables that it finds, also those of another server.
    command.arg(format!("--tmpdir={}", directory.display()));
    command.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    command
}

fn launch(directory: &Path) -> Child {
    let socket = directory.join("socket");
    let mut server = program("mariadbd", directory);
    server.args(["--skip-networking", "--log-bin=binlog"]).arg(format!("--socket={}", socket.display()));
    server.spawn().unwrap()
}

async fn start(name: &str) -> (Child, PathBuf, MySqlConnectOptions, MySqlConnection) {
    let directory = env::temp_dir().join(format!("keylane-mariadb-{name}-{}", std::process::id()));
    let mut install = program("mariadb-install-db", &directory);
    assert!(install.arg("--auth-root-authentication-method=normal").status().await.unwrap().success());
    let server = launch(&directory);
    let options = MySqlConnectOptions::new().socket(directory.join("socket")).username("root");
    let root = eventually("the server", async || options.connect().await.ok()).await;
    (server, directory, options, root)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn server_defaults_are_overridden_or_named() {
    let (mut server, directory, options, mut root) = start("defaults").await;
    let defaults = "CREATE DATABASE `order` CHARACTER SET latin1; \
        SET GLOBAL autocommit = 0, GLOBAL completion_type = 'CHAIN', GLOBAL sql_safe_updates = 1, \
        GLOBAL sql_select_limit = 3, GLOBAL max_join_size = 10, GLOBAL sql_mode = 'ANSI,EMPTY_STRING_IS_NULL'";
    root.execute(defaults).await.unwrap();

    let ledger = Ledger::default();
    let pool = MySqlPool::connect_lazy_with(options.database("order"));
    let builder = || {
        Outbox::builder(pool.clone()).config(quick_config(&Tables::new(Some("order"), "outbox_").unwrap()))
    };
    let handler = ledger.handler("books", |event, _| match event.number {
        3 => Err(HandlerError::permanent("no 📦")),
        _ => Ok(()),
    });
    let outbox = builder().handler(handler).build().await.unwrap();
    outbox.migrate().await.unwrap();
    let running = bounded("the start", outbox.start()).await.unwrap();
    outbox.transaction(async |tx| outbox.schedule_all(tx, &dealt(5, 3)).await).await.unwrap();
    until_count(&outbox, Status::Failed, 5).await;
    assert_eq!(ledger.assert_in_order(), 10);
    let failed = outbox.admin().failed(&Filter::all(), 0, 10).await.unwrap();
    assert_eq!((failed.len(), failed[0].last_error.as_deref()), (5, Some("no 📦")));
    let beaten = "SELECT 1 FROM `order`.outbox_instance WHERE beat > 1";
    eventually("committed heartbeats", async || root.fetch_optional(beaten).await.unwrap()).await;
    assert!(running.shutdown().await.graceful);

    root.execute("SET GLOBAL binlog_format = 'STATEMENT'").await.unwrap();
    let error = builder().build().await.unwrap().check().await.unwrap_err().to_string();
    assert!(error.contains("SET GLOBAL binlog_format = 'ROW'"), "{error}");
    server.kill().await.unwrap();
    std::fs::remove_dir_all(directory).unwrap();
}

/// `read_only` exempts root, so new connections stand for the new primary, while pooled ones get error 1290.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_demoted_primary_costs_no_attempt() {
    let (mut server, directory, options, mut root) = start("demoted").await;
    root.execute("CREATE DATABASE shop; CREATE USER app@localhost; GRANT ALL ON shop.* TO app@localhost")
        .await
        .unwrap();
    let options = options.database("shop");
    let pool = MySqlPool::connect_lazy_with(options.clone().username("app"));
    let config = quick_config(&Tables::new(None, "outbox_").unwrap());
    drop(pool.acquire().await.unwrap());
    eventually("a pooled connection", async || (pool.num_idle() == 1).then_some(())).await;
    pool.set_connect_options(options);
    let demote = async || {
        root.execute("SET GLOBAL read_only = ON").await.unwrap();
    };
    let error =
        only_attempt::<MariaDbTarget>(&pool, config, "DELETE FROM outbox_dedup".to_owned(), demote).await;
    server.kill().await.unwrap();
    std::fs::remove_dir_all(directory).unwrap();
    assert_eq!(error, None);
}

/// A frozen primary wakes up after the workers have moved on, and accepts writes until its cluster stops it. Sessions keep the
/// `server_id` with which they began, so the older ones stand for that primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_pooled_connection_to_a_former_primary_costs_no_attempt() {
    let (mut server, directory, options, mut root) = start("former").await;
    root.execute("CREATE DATABASE shop; CREATE USER app@localhost; GRANT ALL ON shop.* TO app@localhost")
        .await
        .unwrap();
    let (options, mut failed) = (options.database("shop"), Vec::new());
    for (mode, prefix) in [(Mode::default(), "ordered_"), (Mode::Claimed, "claimed_")] {
        let pool = MySqlPool::connect_lazy_with(options.clone());
        let former = pool.acquire().await.unwrap();
        pool.set_connect_options(options.clone().username("app"));
        let mut config = quick_config(&Tables::new(None, prefix).unwrap());
        (config.mode, config.retry) = (mode, RetryPolicy::default().max_retries(0));
        let stop = "IF @@server_id <> @@global.server_id THEN KILL connection_id(); END IF".to_owned();
        let handler =
            Registration::transactional::<MySql, _>("books", Run::<MariaDbTarget>(stop, PhantomData));
        let signals = Recorder::default();
        let builder = Outbox::builder(pool).config(config).observer(signals.clone());
        let outbox = builder.handler(handler).build().await.unwrap();
        outbox.migrate().await.unwrap();
        let running = outbox.start().await.unwrap();
        // Only a delivery shows that a claiming worker has found its server.
        if mode == Mode::Claimed {
            outbox.transaction(async |tx| outbox.schedule_all(tx, &dealt(1, 1)).await).await.unwrap();
            until_empty(&outbox).await;
        }

        root.execute("SET GLOBAL server_id = @@global.server_id + 1; KILL USER app").await.unwrap();
        signals.first("the failover", |it| matches!(it, Signal::ServerChanged { .. }).then_some(())).await;
        drop(former);
        outbox.transaction(async |tx| outbox.schedule_all(tx, &dealt(20, 1)).await).await.unwrap();
        let outcomes = eventually("the outcomes", async || {
            let counts = outbox.admin().counts().await.ok()?;
            Some(counts.of(Status::Failed)).filter(|failed| *failed > 0 || counts.records.is_empty())
        });
        failed.push(outcomes.await);
        running.shutdown().await;
    }
    server.kill().await.unwrap();
    std::fs::remove_dir_all(directory).unwrap();
    assert_eq!(failed, [0, 0]);
}

/// A restarted MariaDB keeps its identity, so the fence would accept the failed attempt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_crash_during_a_call_costs_no_attempt() {
    let (mut server, directory, options, mut root) = start("crash").await;
    // The handler sleeps until the restart has reset this variable.
    root.execute("CREATE DATABASE shop; SET GLOBAL max_connections = 77").await.unwrap();
    let sleep = "DO SLEEP(IF(@@max_connections = 77, 600, 0))".to_owned();
    let pool = MySqlPool::connect_lazy_with(options.database("shop"));
    let config = quick_config(&Tables::new(None, "outbox_").unwrap());
    let crash = async {
        let sleeping = "SELECT 1 FROM information_schema.processlist WHERE info LIKE 'DO SLEEP(IF%'";
        eventually("the call", async || root.fetch_optional(sleeping).await.unwrap()).await;
        server.kill().await.unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        launch(&directory)
    };
    let (error, mut server) =
        tokio::join!(only_attempt::<MariaDbTarget>(&pool, config, sleep, async || {}), crash);
    server.kill().await.unwrap();
    std::fs::remove_dir_all(directory).unwrap();
    assert_eq!(error, None);
}

/// 64,000 records of 4,000 keys.
fn due_reminders() -> String {
    let partitions =
        String::from_iter((0..4_000).map(|key| format!("{:03}", Partition::of(&key.to_string()).number())));
    format!(
        r#"INSERT INTO shop.outbox_record (event_id, partition_no, record_key, handler, record_type, payload, status, next_attempt_at)
           SELECT unhex(md5(seq)), substr('{partitions}', seq % 4000 * 3 + 1, 3), seq % 4000, 'mailer', 'order.placed',
                  '{{"key":"reminder","number":1}}', 4, utc_timestamp() - INTERVAL 1 MINUTE FROM shop.seq_1_to_64000"#
    )
}

/// A probe that reads them all times out on a slow server, and then the circuit never closes. Fetches do read past them,
/// but their time limit adapts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn probes_do_not_read_a_backlog_of_due_records() {
    let (mut server, directory, options, mut root) = start("probes").await;
    let setup = "CREATE DATABASE shop; SET GLOBAL log_output = 'TABLE', GLOBAL slow_query_log = 1, \
                 GLOBAL long_query_time = 0, GLOBAL min_examined_row_limit = 60000";
    root.execute(setup).await.unwrap();
    let (ledger, calls) = (Ledger::default(), AtomicUsize::new(0));
    let handler = ledger.handler("mailer", move |_, _| match calls.fetch_add(1, SeqCst) {
        ..15 => Err(HandlerError::new("down")),
        _ => Ok(()),
    });
    let handler = handler
        .concurrency(1)
        .circuit_breaker(CircuitBreaker::default().max_probe_interval(Duration::from_secs(1)));
    let mut config = quick_config(&Tables::default());
    (config.delivery.poll_interval, config.delivery.batch_size) = (Duration::from_secs(2), 100);
    let pool = MySqlPool::connect_lazy_with(options.database("shop"));
    let outbox = Outbox::builder(pool).config(config).handler(handler).build().await.unwrap();
    outbox.migrate().await.unwrap();
    root.execute(sqlx::AssertSqlSafe(due_reminders())).await.unwrap();
    let running = bounded("the start", outbox.start()).await.unwrap();
    ledger.until_done(20).await;
    let scans = "SELECT sql_text FROM mysql.slow_log WHERE sql_text NOT LIKE '%payload%'";
    let scans: Vec<String> = sqlx::query_scalar(scans).fetch_all(&mut root).await.unwrap();
    running.shutdown().await;
    server.kill().await.unwrap();
    std::fs::remove_dir_all(directory).unwrap();
    assert!(scans.is_empty(), "{scans:?}");
}
