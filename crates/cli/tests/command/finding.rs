//! Finding events, keys and instances.

use keylane_testkit::outbox::recorder::eventually;
use serde_json::Value;

use crate::{
    keylane::{File, on_postgres},
    operate::{json, service},
    scene::{Shell, deliver, on_every_database, sql},
};

on_every_database!(an_event_id_is_looked_up);

const UNKNOWN: &str = "01900000-0000-7000-8000-000000000000";

async fn an_event_id_is_looked_up(url: &str) {
    deliver(url, "outbox_", &[("z", ""), ("a", "no such address"), ("a", ""), ("a", ""), ("b", "no")]).await;
    let shell = Shell::new(url);
    let event = async |list: &str| json(url, list).await[0]["event_id"].as_str().unwrap().to_owned();
    let failed = event("failed list").await;
    let said = shell.run(&format!("keylane explain {failed}")).await;
    said.has(0, "record 2: failed").has(0, "2 records wait behind it").has(0, "scheduled: 20");
    let row = json(url, &format!("explain --event {failed}")).await.remove(0);
    assert!(row["held"] == 2 && row["blocked_since"].as_str().unwrap().ends_with('Z'), "{row}");
    shell.run(&format!("keylane explain {}", event("held list").await)).await.has(0, "behind failed");

    let hex = if url.starts_with("postgres") { "event_id" } else { "hex(event_id)" };
    let archived = sql(url, &format!("SELECT {hex} FROM outbox_archive")).await.remove(0);
    shell.run(&format!("keylane explain {archived}")).await.has(0, "record 1: delivered");
    let bury = "INSERT INTO outbox_dead_letter (id, created_at, event_id, partition_no, record_key, handler, record_type, \
                content_type, payload, attempts, target, error, error_kind) SELECT id, created_at, event_id, partition_no, \
                record_key, handler, record_type, content_type, payload, 1, '', 'gone', '' FROM outbox_archive";
    sql(url, bury).await;
    shell.run(&format!("keylane explain {archived}")).await.has(0, "dead letter").lacks("delivered");
    for subject in [UNKNOWN, "no-such-key", "999"] {
        shell.run(&format!("keylane explain {subject}")).await.has(0, "No ").lacks("it was delivered");
    }

    let keys = json(url, "keys --most-held").await;
    assert_eq!(Vec::from_iter(keys.iter().map(|key| &key["held"])), [2, 0]);
    assert!(keys[0]["since"].is_string() && json(url, "failed list").await[0]["scheduled_at"].is_string());
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_search_states_its_limit() {
    on_postgres("search_limit", async |url| {
        let shell = Shell::new(url);
        deliver(url, "outbox_", &[("a", "no"), ("a", "")]).await;
        let event = async |list: &str| json(url, list).await[0]["event_id"].as_str().unwrap().to_owned();
        let (failed, held) = (event("failed list").await, event("held list").await);
        let newer = format!(
            "INSERT INTO outbox_record (event_id, partition_no, status, record_key, handler, record_type, payload) \
             SELECT '{UNKNOWN}', 0, 1, 'k', 'h', 't', '1' FROM generate_series(1, 200000)"
        );
        sql(url, &newer).await;
        shell.run(&format!("keylane explain {failed}")).await.has(0, "record 1: failed");
        shell.run(&format!("keylane explain {held}")).await.has(0, "newest 200000").lacks("it was delivered");
    })
    .await;
}

#[tokio::test]
async fn instances_are_drained_by_name_and_listed_when_dead() {
    let file = File::new("names");
    let (url, shell) = (&file.url(), Shell::new(&file.url()));
    let start = async || {
        service(sqlx::SqlitePool::connect_lazy(url).unwrap(), &["mail"]).await.start().await.unwrap()
    };
    let (one, other) = (start().await, start().await);
    sql(url, "UPDATE outbox_instance SET name = 'web-1'").await;
    shell.run("keylane instances drain web-1").await.has(1, &one.instance().to_string());
    shell.run("keylane instances drain web-2").await.has(1, "no active instance");
    sql(
        url,
        &format!("UPDATE outbox_instance SET name = 'web-2' WHERE instance_id = '{}'", other.instance()),
    )
    .await;
    shell.run("keylane instances drain web-2").await.has(0, "draining");
    other.finished().await;
    sql(url, "UPDATE outbox_instance SET state = 'DEAD' WHERE name = 'web-2'").await;
    let is_dead = |row: &Value| row["name"] == "web-2" && row["state"] == "dead";
    eventually("the list", async || json(url, "instances --all").await.into_iter().find(is_dead)).await;
    shell.run("keylane instances").await.has(0, "dead instances: 1");
    one.shutdown().await;
}
