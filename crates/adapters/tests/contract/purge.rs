//! What the workers of an outbox purge from its inbox.

use std::time::Duration;

use keylane::{Config, GenericHandler, HandlerError, Outbox, Record, RecordTypes, Registration, sqlx};
use keylane_adapters::{BuilderExt, Inbox};

struct Accepting;

impl GenericHandler for Accepting {
    async fn handle(&self, _: &Record) -> Result<(), HandlerError> {
        Ok(())
    }
}

#[tokio::test]
async fn workers_purge_only_the_groups_of_their_handlers() {
    let file = std::env::temp_dir().join(format!("keylane-purge-{}.db", std::process::id()));
    let pool = sqlx::SqlitePool::connect(&format!("sqlite://{}?mode=rwc", file.display())).await.unwrap();
    let handler = Registration::generic("invoices", RecordTypes::all(), Accepting).aliases(["bills"]);
    let outbox = Outbox::builder(pool.clone()).config(Config::default()).with_inbox().handler(handler);
    let (outbox, inbox) = (outbox.build().await.unwrap(), Inbox::new(pool.clone()));
    outbox.migrate().await.unwrap();
    for group in ["invoices", "bills", "consumer"] {
        inbox.run("event", group, async |_| Ok::<_, sqlx::Error>(())).await.unwrap();
    }
    sqlx::query("UPDATE inbox_message SET finished_at = 1").execute(&pool).await.unwrap();

    let running = outbox.start().await.unwrap();
    let groups =
        async || Vec::from_iter(inbox.overview().await.unwrap().into_iter().map(|found| found.group));
    let purged = async {
        while groups().await.len() == 3 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), purged).await.unwrap();
    running.shutdown().await;
    assert_eq!(groups().await, ["consumer"]);
    pool.close().await;
    for suffix in ["", "-wal", "-shm"] {
        let _ = std::fs::remove_file(format!("{}{suffix}", file.display()));
    }
}
