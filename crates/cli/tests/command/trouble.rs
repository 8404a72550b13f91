//! What the commands say about one worker that cannot deliver.

use std::time::Duration;

use keylane::{Config, Observer, Outbox, OutboxEvent, handlers, outbox_handler, telemetry::LogObserver};
use keylane_testkit::{
    log::Log,
    outbox::recorder::{Recorder, eventually},
};
use serde::{Deserialize, Serialize};
use sqlx::{SqliteConnection, sqlite::SqlitePoolOptions};

use crate::{
    keylane::File,
    scene::{Shell, sql},
};

#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "order.placed", key = "order-1", constant_key)]
struct Placed {}

#[outbox_handler(id = "ledger", transactional)]
async fn book(_: Placed, _conn: &mut SqliteConnection) -> Result<(), keylane::HandlerError> {
    Ok(())
}

#[tokio::test]
async fn a_leaked_pool_is_named_with_its_worker() {
    let (file, signals) = (File::new("leaked"), Recorder::default());
    let pool = SqlitePoolOptions::new().max_connections(2).acquire_timeout(Duration::from_secs(2));
    let pool = pool.connect_lazy(&file.url()).unwrap();
    let mut config = Config::default();
    config.cluster.instance_name = Some("api-2".to_owned());
    config.cluster.heartbeat_interval = Duration::from_millis(300);
    config.delivery.transactional_concurrency = 1;
    config.delivery.poll_interval = Duration::from_millis(100);
    let outbox = Outbox::builder(pool.clone())
        .config(config)
        .observer(signals.clone())
        .handlers(handlers![book])
        .build()
        .await
        .unwrap();
    outbox.migrate().await.unwrap();
    let running = outbox.start().await.unwrap();
    let mut leaked = [pool.acquire().await.unwrap(), pool.acquire().await.unwrap()];
    let mut tx = sqlx::Connection::begin(&mut *leaked[0]).await.unwrap();
    outbox.schedule(&mut tx, &Placed {}).await.unwrap();
    tx.commit().await.unwrap();

    let (shell, cause) = (Shell::new(&file.url()), "the service's pool is exhausted, with all 2 connections");
    let trouble = "worker api-2 is in trouble: handler ledger has been unable to begin transactions since 20";
    let is_named =
        async || Some(shell.run("keylane status --check").await).filter(|said| said.out.contains(trouble));
    eventually("the worker to be named", is_named)
        .await
        .has(0, "[WARN] worker")
        .has(0, cause)
        .has(0, "ERRORS");
    shell.run("keylane status --json").await.has(0, r#""cause":"transactions""#);
    shell.run("keylane explain order-1").await.has(0, trouble).has(0, cause).lacks("Nothing blocks it");
    assert!(shell.run("keylane doctor").await.out.contains(trouble));
    let health = running.health();
    for public in [health.state.to_string(), serde_json::to_string(&health).unwrap()] {
        assert!(public.contains("transactions") && !public.contains(cause), "{public}");
    }
    assert!(format!("{health:?}").contains(cause), "{health:?}");
    // The workers log on another thread, which has no subscriber.
    let ((log, _guard), observer) = (Log::begin(), LogObserver::default());
    signals.all().iter().for_each(|signal| observer.on(signal));
    assert_eq!(log.lines_with("no connection of the service's pool is free").len(), 1);
    assert!(log.lines_with("database calls").iter().all(|line| !line.contains("pool")));

    drop(leaked);
    let is_over = async || (!shell.run("keylane status --table").await.out.contains(trouble)).then_some(());
    eventually("the trouble to end", is_over).await;
    running.shutdown().await;
}

#[tokio::test]
async fn an_ejected_worker_is_an_alarm_and_cannot_be_drained() {
    let file = File::new("ejected");
    let shell = Shell::new(&file.url());
    shell.run("keylane migrate").await.has(0, "");
    let report = r#"{"stale_after_ms":300000,"ejection":{"rejoins_in_ms":0,
        "trouble":{"cause":"handler","handler":"mail","lasted_ms":90000,"last_error":"no route to host"}}}"#;
    let row = format!(
        "INSERT INTO outbox_instance (instance_id, name, version, state, report)
         VALUES ('01900000-0000-7000-8000-000000000001', 'api-2', '0.1.9', 'STOPPED', '{report}');
         UPDATE outbox_instance SET reported_at = last_beat_at"
    );
    sql(&file.url(), &row).await;

    let status = shell.run("keylane status --check").await;
    status.has(3, "[ALERT] worker api-2 has ejected itself").has(3, "last error: no route to host");
    let listed = shell.run("keylane instances --all --json").await;
    assert_eq!(listed.has(0, r#""state":"ejected""#).out.lines().count(), 1);
    shell.run("keylane doctor").await.has(1, "handler mail has failed for every key");
    shell.run("keylane instances drain api-2").await.has(1, "stop its process instead");
}

#[outbox_handler(id = "mail")]
async fn mail(_: Placed) -> Result<(), keylane::HandlerError> {
    Err(keylane::HandlerError::permanent("no such address"))
}

#[tokio::test]
async fn two_outboxes_without_names_have_gauges_of_their_own() {
    let metrics = metrics_exporter_prometheus::PrometheusBuilder::new().install_recorder().unwrap();
    let start = async |file: &File| {
        let mut config = Config::default().table_prefix("twin_");
        config.monitoring.sample_interval = Duration::from_secs(1);
        let builder = Outbox::builder(SqlitePoolOptions::new().connect_lazy(&file.url()).unwrap());
        let outbox = builder.config(config).handlers(handlers![mail]).build().await.unwrap();
        outbox.migrate().await.unwrap();
        (outbox.start().await.unwrap(), outbox)
    };
    let exports = async |label: &str, keys: u32| {
        let line = format!("keylane_blocked_keys{{outbox=\"{label}\"}} {keys}\n");
        eventually(&line, async || metrics.render().contains(&line).then_some(())).await;
    };
    let files = [File::new("twin-1"), File::new("twin-2")];
    let ((first, failing), (second, _)) = (start(&files[0]).await, start(&files[1]).await);
    failing.transaction(async |tx| failing.schedule(tx, &Placed {}).await).await.unwrap();
    exports("twin", 1).await;
    exports("twin-2", 0).await;
    first.shutdown().await;
    second.shutdown().await;

    // An outbox that has stopped keeps no label.
    let (alone, _) = start(&files[1]).await;
    exports("twin", 0).await;
    alone.shutdown().await;
}
