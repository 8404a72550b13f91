//! How periodic events are reported.

use crate::scene::{Shell, deliver, on_every_database, sql};

on_every_database!(a_schedule_is_overdue_only_while_a_worker_declares_it);

async fn a_schedule_is_overdue_only_while_a_worker_declares_it(url: &str) {
    let shell = Shell::new(url);
    deliver(url, "outbox_", &[("a", "")]).await;
    assert!(!shell.run("keylane status --table").await.out.to_lowercase().contains("tick"));
    let time = (std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() - 86_400) * 1_000_000;
    sql(url, &format!("INSERT INTO outbox_periodic VALUES ('invoice-run', {time}, {time}, {time})")).await;
    let status = shell.run("keylane status --table").await.out;
    assert!(status.contains("invoice-run") && status.contains("inactive"), "{status}");
    assert!(shell.run("keylane doctor").await.out.contains("invoice-run is inactive"));

    let report = r#"{"stale_after_ms":900000,"schedules":["invoice-run"]}"#;
    sql(url, &format!("UPDATE outbox_instance SET state = 'ACTIVE', report = '{report}'")).await;
    let status = shell.run("keylane status --json").await.out;
    assert!(status.contains("overdue") && status.contains("periodic"), "{status}");
    shell.run("keylane doctor").await.has(1, "invoice-run is overdue");

    let ahead = time + 2 * 86_400 * 1_000_000;
    sql(url, &format!("UPDATE outbox_periodic SET last_tick = {ahead}, next_tick = {ahead}")).await;
    shell.run("keylane doctor").await.has(1, "the database's clock has gone back");
}
