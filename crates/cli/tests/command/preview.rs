//! `keylane handlers retire --dry-run`, and the warnings of the retirement itself.

use std::process::Stdio;

use keylane_testkit::outbox::recorder::bounded;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::{
    keylane::File,
    scene::{Said, Shell, on_every_database, sql},
    types::backlog,
};

on_every_database! {
    a_preview_counts_as_if_the_type_were_retired
    a_preview_names_the_rename_that_it_would_complete
}

const RETIRE: &str = "keylane --config quick.toml handlers retire";
const STOP: &str = "stop their producers first";

/// The handler `mail` has two records each of `order.paid`, `order.placed` and `t`, and is published for `t`.
async fn shop(url: &str) -> Shell {
    let shell = Shell::new(url);
    shell.write("quick.toml", "schedule.route_refresh = '1s'");
    backlog(url, "outbox_").await;
    shell
}

/// Everything that a retirement can change.
async fn state(url: &str) -> Vec<String> {
    let routes = "SELECT handler FROM outbox_handler UNION ALL SELECT record_type FROM outbox_handler";
    sql(url, &format!("{routes} UNION ALL SELECT record_type FROM outbox_record ORDER BY 1")).await
}

async fn preview(shell: &Shell, words: &str) -> Said {
    let url = shell.database_url.as_deref().unwrap();
    let before = state(url).await;
    let said = shell.run(&format!("{RETIRE} {words} --dry-run")).await;
    assert_eq!(state(url).await, before, "{said:#?}");
    said
}

/// The only command that a preview prints.
#[track_caller]
pub(crate) fn command_of(preview: &Said) -> &str {
    let parts = Vec::from_iter(preview.out.split('`'));
    assert!(preview.code == 0 && parts.len() == 3 && !preview.err.contains('`'), "{preview:#?}");
    parts[1]
}

async fn a_preview_counts_as_if_the_type_were_retired(url: &str) {
    let shell = &shop(url).await;
    shell.run("keylane handlers publish mail --type 'order.*' --type order.placed").await.has(0, "");
    let long_ago = if url.starts_with("sqlite") { "0" } else { "'2020-01-01'" };
    let age = async |ids: &str| {
        sql(url, &format!("UPDATE outbox_record SET created_at = {long_ago} WHERE id IN ({ids})")).await;
        let said = preview(shell, "mail --type 'order.*' --discard --json").await;
        serde_json::from_str::<Value>(&said.out).unwrap()["newest_age_seconds"].as_f64().unwrap()
    };
    assert!(age("1").await < 86_400.0, "record 4 is new");
    assert!(age("4").await > 86_400.0, "only spared records and other types are new");

    preview(shell, "mail --type 'order.*'").await.has(0, "deleted: 0; kept: 2; spared: 2").lacks("--discard");
    preview(shell, "mail --type order.placed --discard").await.has(0, "deleted: 0; spared: 2").lacks(STOP);
    preview(shell, "mail --discard").await.has(0, "deleted: 6; spared: 0").has(0, STOP);
    let said = preview(shell, "mail --type 'order.*' --discard").await;
    said.has(0, "deleted: 2; spared: 2").has(0, "the newest").has(0, "--expect-outbox");
    assert!(said.err.contains("types that match order.*") && said.err.contains(STOP), "{said:#?}");
    shell.run(command_of(&said)).await.has(0, "discarded: 2; spared: 2");
}

async fn a_preview_names_the_rename_that_it_would_complete(url: &str) {
    let shell = &shop(url).await;
    preview(shell, "mail").await.has(0, STOP).lacks("roll");
    sql(url, "UPDATE outbox_handler SET successor = 'post'").await;
    preview(shell, "mail --type t").await.has(0, STOP).lacks("roll");
    let said = preview(shell, "mail").await;
    said.has(0, "would complete the rename of mail to post").has(0, "deleted: 0; kept: 6").lacks(STOP);

    // The former version has published this type since, and the new id does not inherit it.
    shell.run("keylane handlers publish mail --type u").await.has(0, "");
    let row: Value = serde_json::from_str(&preview(shell, "mail --json").await.out).unwrap();
    assert_eq!((&row["types_without_handler"], &row["renamed_to"]), (&json!(["u"]), &json!(["post"])));
    assert_eq!(row["command"], command_of(&said));
    shell.run(command_of(&said)).await.has(0, "rename of mail to post").has(0, "no handler takes u now");
}

#[tokio::test]
async fn producers_need_not_stop_if_another_handler_takes_all_of_a_pattern() {
    let file = File::new("preview-others");
    let shell = &shop(&file.url()).await;
    shell.run("keylane handlers publish mail --type 'order.*'").await.has(0, "");
    shell.run("keylane handlers publish books --type 'order.p*'").await.has(0, "");
    preview(shell, "mail --type 'order.*' --discard").await.has(0, STOP).has(0, "retire one at a time");
    shell.run("keylane handlers publish books --type 'o*'").await.has(0, "");
    let said = preview(shell, "mail --type 'order.*' --discard").await;
    assert_eq!(said.has(0, "deleted: 4").has(0, "no type would lose its last handler").err, "");
}

#[tokio::test]
async fn a_preview_refuses_what_the_command_refuses() {
    let file = File::new("preview-refusals");
    let (url, shell) = (&file.url(), &shop(&file.url()).await);
    let report = r#"{"stale_after_ms":900000,"handlers":{"mail":{"record_types":["t","order.*"]}}}"#;
    sql(url, &format!("UPDATE outbox_instance SET state = 'ACTIVE', report = '{report}'")).await;
    for (words, reason) in [
        ("mial", "no handler \"mial\" is published"),
        ("mial --discard", "or has records"),
        ("mail --discard", "still has the handler"),
        ("mail --type t", "still takes t"),
        ("mail --type 'order.p*' --discard", "`failed list --type`"),
        ("mail --type u --discard", "is neither published"),
    ] {
        let refusal = preview(shell, words).await;
        assert_eq!(refusal.has(1, reason).out, "");
        assert_eq!(shell.run(&format!("{RETIRE} {words}")).await.has(1, reason).err, refusal.err);
    }
    preview(shell, "mail").await.has(0, "kept: 6");
}

#[cfg(feature = "relay")]
#[tokio::test]
async fn a_relay_that_skips_is_not_told_to_discard_by_a_pattern() {
    let file = File::new("preview-skip");
    let (url, shell) = (&file.url(), &shop(&file.url()).await);
    let routes = "unrouted = 'skip'\nroute = [{ to = 'a', events = ['order.paid'] }]";
    shell.write("quick.toml", &format!("[relay]\nhandler = 'mail'\n{routes}"));
    shell.run("keylane handlers publish mail --type '*'").await.has(0, "");
    let before = state(url).await;
    let refusal = shell.run(&format!("{RETIRE} mail --type 'order.*' --discard")).await;
    refusal.has(1, "keylane failed list --handler mail --type 'order.*'").lacks("--yes");
    shell.run(refusal.err.split('`').nth(1).unwrap()).await.has(0, "declined");
    assert_eq!(state(url).await, before);
    assert_eq!(preview(shell, "mail --type 'order.*' --discard").await.err, refusal.err);
}

#[tokio::test]
async fn a_retirement_prints_its_undo_before_it_discards() {
    for words in ["mail --discard", "mail --type t --discard"] {
        let file = File::new("undo-first");
        let (url, shell) = (&file.url(), &shop(&file.url()).await);
        // The discard outlasts the test.
        shell.write("quick.toml", "schedule.route_refresh = '10m'");
        let mut retire =
            shell.command(&format!("exec {RETIRE} {words}")).stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(retire.stderr.take().unwrap()).lines();
        let warning = bounded("the warning", lines.next_line()).await.unwrap().unwrap();
        retire.kill().await.unwrap();
        shell.run(warning.split('`').nth(1).unwrap()).await.has(0, "mail is published");
        assert_eq!(sql(url, "SELECT record_type FROM outbox_handler").await, ["t"]);
    }
}
