//! Discarding the backlog of a handler whose target will not return.

use keylane_testkit::outbox::recorder::eventually;

use crate::scene::{RELAY, Shell, deliver, on_every_database, sql};

on_every_database! {
    retire_discards_what_no_worker_has_fetched
    an_erasure_names_the_handlers_that_lose_records
}

const LEFT: &str = "SELECT handler FROM outbox_record UNION ALL SELECT handler FROM outbox_lane";

async fn retire_discards_what_no_worker_has_fetched(url: &str) {
    let shell = Shell::new(url);
    deliver(url, "outbox_", &[("a", "declined"), ("a", ""), ("b", "")]).await;
    shell.write("quick.toml", "schedule.route_refresh = '1s'");
    shell.run("keylane replay --handler mail --since 1h").await.has(0, "");
    shell.run("keylane --config quick.toml handlers retire mail --discard").await.has(0, "discarded: 3");
    assert_eq!(sql(url, LEFT).await, [""; 0]);
    assert_eq!(sql(url, "SELECT record_key FROM outbox_archive").await, ["b"]);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_backlog_of_a_dead_webhook_is_discarded_as_the_runbook_says() {
    crate::keylane::on_postgres("dead_webhook", async |url| {
        let shell = Shell::new(url);
        shell.write("relay.toml", RELAY);
        let keylane = async |words: &str| shell.run(&format!("keylane --config relay.toml {words}")).await;
        keylane("migrate").await.has(0, "");
        let _relay = shell.command("exec keylane --config relay.toml relay 2>log").spawn().unwrap();
        sql(url, "SELECT outbox_schedule('t', 'k' || n % 100, '1')::text FROM generate_series(1, 500) n")
            .await;
        sql(url, "SELECT outbox_schedule_json('t', 'k1', '1', delay => '1 day')::text").await;
        eventually("the alarm", async || (keylane("status --check").await.code == 3).then_some(())).await;

        keylane("handlers discard relay-webhook")
            .await
            .has(1, "scheduled: 1")
            .has(1, "all routes")
            .has(1, "--yes");
        keylane("handlers discard relay-webhok --yes").await.has(0, "did you mean relay-webhook?");
        let refused = keylane("handlers discard relay-webhook --yes").await;
        refused.has(1, "`keylane handlers pause relay-webhook --config");
        assert_eq!(sql(url, "SELECT count(*)::text FROM outbox_record").await, ["501"]);

        shell.run(refused.err.split('`').nth(1).unwrap()).await.has(0, "paused");
        let done = keylane("handlers discard relay-webhook --yes --json").await;
        done.has(0, r#""discarded":501"#);
        shell.run(done.err.split('`').nth(1).unwrap()).await.has(0, "resumed");
        assert_eq!(sql(url, LEFT).await, [""; 0]);
        eventually("its end", async || (keylane("status --check").await.code == 0).then_some(())).await;
    })
    .await;
}

async fn an_erasure_names_the_handlers_that_lose_records(url: &str) {
    let shell = Shell::new(url);
    deliver(
        url,
        "outbox_",
        &[("a", ""), ("a", "declined"), ("a", ""), ("a", ""), ("b", "declined"), ("c", "")],
    )
    .await;
    sql(url, "UPDATE outbox_record SET handler = 'ledger' WHERE id = 4").await;
    shell
        .run("keylane erase a --dry-run")
        .await
        .has(0, "undelivered for ledger: 1\nundelivered for mail: 2\n");
    shell.run("keylane erase c --dry-run").await.has(0, "archived records: 1").lacks("undelivered");
}
