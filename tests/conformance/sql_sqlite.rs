//! SQLite's view for producers, from the bundled library and from the one that the system's Python links.

use std::time::Duration;

use keylane::partition::Partition;
use tokio::process::Command;

use crate::{
    outbox::Outbox,
    target::{SqlTarget, SqliteTarget},
};

const HANDLERS: &str = "INSERT INTO {outbox}handler (record_type, handler) \
                        VALUES ('order.*', 'a'), ('order.placed', 'a'), ('order.placed', 'B'), ('ORDER.*', 'c')";

fn insert_with(at: usize, value: &str) -> String {
    let mut values = ["'order.placed'", "'order-1'", "118", "'[1]'", "'null'", "NULL"];
    values[at] = value;
    format!("INSERT INTO {{outbox}}schedule VALUES ({})", values.join(", "))
}

pub(crate) async fn the_documented_insert_works_from_python(outbox: &Outbox<SqliteTarget>) {
    const CLIENT: &str = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript(sys.argv[2])";
    outbox.execute(HANDLERS).await;
    let page = include_str!("../../docs/other-clients.md");
    let (_, block) = page.split_once("```sql\nINSERT INTO outbox_").unwrap();
    let statement = outbox.sql(&format!("INSERT INTO {{outbox}}{}", block.split_once(';').unwrap().0));
    let file = outbox.pool.connect_options().get_filename().to_owned();
    let output =
        Command::new("python3").args(["-c", CLIENT]).arg(file).arg(statement).output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let records = outbox.pending().await;
    let handlers: Vec<&str> = records.iter().map(|record| record.delivery.handler.as_str()).collect();
    assert_eq!(handlers, ["B", "a"]);
    for delivery in records.iter().map(|record| &record.delivery) {
        assert_eq!(delivery.partition, Partition::of(delivery.key.as_str()));
        assert_eq!(delivery.event_id, records[0].delivery.event_id);
        assert_eq!(delivery.trace_id(), Some("4bf92f35"));
        assert!(delivery.age < Duration::from_secs(3600), "{:?}", delivery.age);
    }
}

pub(crate) async fn an_event_id_is_kept_or_generated_once_per_event(outbox: &Outbox<SqliteTarget>) {
    outbox.execute(HANDLERS).await;
    for id in ["NULL", "NULL", "x'0000000000000000000000000000002a'"] {
        outbox.execute(&insert_with(5, id)).await;
    }
    let ids: Vec<u128> =
        outbox.pending().await.iter().map(|record| record.delivery.event_id.as_u128()).collect();
    assert_eq!(ids, [ids[0], ids[0], ids[2], ids[2], 42, 42]);
    assert_ne!(ids[0], ids[2]);
}

pub(crate) async fn the_view_refuses_what_workers_could_not_read(outbox: &Outbox<SqliteTarget>) {
    outbox.execute(HANDLERS).await;
    let mut conn = SqliteTarget::connection(&outbox.pool).await;
    for (at, value, expected) in [
        (0, "NULL", "1 to 128 bytes"),
        (0, "'unheard'", "no handler"),
        (1, "''", "1 to 255 bytes"),
        (1, "hex(zeroblob(128))", "1 to 255 bytes"),
        (2, "-1", "0 to 255"),
        (3, "'{'", "payload"),
        (3, "NULL", "payload"),
        (4, r#"'{"tenant":"acme","version":2}'"#, "strings"),
        (4, r#"'["a"]'"#, "strings"),
        (4, "'{'", "strings"),
        (5, "CAST('0190163d-8694-739b-aea5-966c26f8ad91' AS BLOB)", "16 bytes"),
    ] {
        let error = SqliteTarget::execute(&mut conn, outbox.sql(&insert_with(at, value))).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{value}: {error}");
    }
    assert!(outbox.pending().await.is_empty());
}
