//! `explain --history`.

use crate::{
    operate::json,
    scene::{Shell, deliver, on_every_database},
};

on_every_database!(a_history_is_printed_in_pages);

async fn a_history_is_printed_in_pages(url: &str) {
    deliver(url, "outbox_", &[("a", ""), ("z", ""), ("a", "no such address"), ("a", "")]).await;
    let shell = Shell::new(url);
    shell.run("keylane explain z").await.has(0, "add --history");
    let said = shell.run("keylane explain a --history --limit 2").await;
    said.has(0, "  mail  held, record 4\n")
        .has(0, "add --before 3.")
        .has(0, "(retention.completed)")
        .lacks("record 1");
    said.has(0, "  mail  failed, record 3, 1 failed attempt, last error: no such address");
    shell.run("keylane explain a --history --before 3").await.has(0, "mail  delivered 20").lacks("--before");
    shell
        .run("keylane explain 3 --history")
        .await
        .has(0, "No record of the key")
        .has(0, "(retention.completed)");

    let page = json(url, "explain a --history").await.remove(0);
    let oldest = &page["events"][2]["records"][0];
    assert!(
        oldest["outcome"] == "delivered" && oldest["finished_at"].is_string() && page["next"].is_null(),
        "{page}"
    );
    assert!(json(url, "explain none --history").await[0]["retention"].is_string());
    for (options, problem) in [
        ("a --history --limit 0", "1..=1000"),
        ("a --before 3", "--history"),
        ("--history --record 3", "cannot be used"),
        ("--history", "required"),
    ] {
        shell.run(&format!("keylane explain {options}")).await.has(2, problem);
    }
}
