//! Work that is stuck shows in the health of the workers.

use keylane::{Mode, Running, admin::Status, database::Database};

use crate::{
    ledger::{Ledger, placed},
    recorder::eventually,
    stage::{Stage, until_count},
    target::SqlTarget,
    user::User,
};

/// Waits until the health, as a readiness page prints it, contains this text.
pub(crate) async fn until_health(running: &Running, text: &str) {
    eventually(text, async || running.health().state.to_string().contains(text).then_some(())).await;
}

pub(crate) async fn a_handler_of_another_service_is_reported<T: User + SqlTarget>(stage: &mut Stage<T>) {
    let ledger = Ledger::default();
    stage.outbox([ledger.keeper("mail")]).await.publish_handlers().await.unwrap();
    stage.config.retry.unavailable_alarm = std::time::Duration::from_secs(1);
    let (outbox, running) = stage.run([ledger.keeper("books")]).await;
    let warning = |signal: &_| Some(format!("{signal:?}")).filter(|text| text.starts_with("HandlersMissing"));
    let warning = stage.signals.first("the warning", warning).await;
    assert!(warning.contains("mail") && !warning.contains("books"), "{warning}");

    stage.schedule(&outbox, &[placed("order-1", 1)]).await;
    until_count(&outbox, Status::Held, 1).await;
    until_health(&running, "handler mail have been unroutable").await;
    let lanes = outbox.admin().stopped_lanes(&Default::default(), 0, 1).await.unwrap();
    assert!(outbox.admin().discard(lanes[0].record).await.unwrap());
    until_health(&running, "healthy").await;
    running.shutdown().await;
}

pub(crate) async fn refused_outcomes_degrade_health<T: User + SqlTarget>(stage: &mut Stage<T>) {
    let id = if T::Db::NAME == "SQLite" { "INTEGER" } else { "BIGINT" };
    let pin =
        format!("CREATE TABLE {{outbox}}pin (id {id}, FOREIGN KEY (id) REFERENCES {{outbox}}record (id))");
    stage.execute(&pin).await;
    for mode in [Mode::Partitioned, Mode::Claimed] {
        stage.config.mode = mode;
        let outbox = stage.outbox([Ledger::default().keeper("books")]).await;
        stage.schedule(&outbox, &[placed("order-1", 1)]).await;
        stage.execute("INSERT INTO {outbox}pin SELECT id FROM {outbox}record").await;
        let running = outbox.start().await.unwrap();
        until_health(&running, "has refused outcomes").await;
        stage.execute("DELETE FROM {outbox}pin").await;
        until_health(&running, "healthy").await;
        running.shutdown().await;
    }
    stage.execute("DROP TABLE {outbox}pin").await;
}
