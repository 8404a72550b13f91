//! What an earlier version has published and no worker takes: how it is reported, and that the printed commands repair it.

use crate::{
    keylane::File,
    preview::command_of,
    scene::{Said, Shell, deliver, on_every_database, sql},
};

on_every_database!(a_type_that_no_worker_takes_is_reported_with_its_repair);

const KEYLANE: &str = "keylane --config shop.toml";
const ERROR: &str = "see `keylane doctor`";

/// The handler `mail`, published for `t`, with a failed record on the key `a` and another record behind it.
async fn shop(url: &str) -> Shell {
    let shell = Shell::new(url);
    let settings =
        "table_prefix = 'shop_'\nschedule.route_refresh = '1s'\ncluster.rebalance_interval = '100ms'";
    shell.write("shop.toml", settings);
    deliver(url, "shop_", &[("a", ERROR), ("a", "")]).await;
    sql(url, "UPDATE shop_partition SET owner = (SELECT instance_id FROM shop_instance)").await;
    shell
}

/// Makes the worker look alive with these handlers.
async fn deploy(url: &str, handlers: &str) {
    let report = format!(r#"{{"stale_after_ms":900000,"handlers":{{{handlers}}}}}"#);
    sql(url, &format!("UPDATE shop_instance SET state = 'ACTIVE', report = '{report}'")).await;
}

/// Makes the first record wait for another version since long ago.
async fn set_aside(url: &str) {
    let since = if url.starts_with("sqlite") { "0" } else { "'2020-01-01'" };
    sql(
        url,
        &format!(
            "UPDATE shop_record SET status = 3; UPDATE shop_lane SET reason = 'unroutable', since = {since}"
        ),
    )
    .await;
}

async fn keylane(shell: &Shell, words: &str) -> Said {
    shell.run(&format!("{KEYLANE} {words}")).await
}

/// The one command that every report prints.
async fn remedy(shell: &Shell) -> String {
    let mut commands = Vec::new();
    for words in ["doctor", "status", "status --table", "status --json"] {
        let Said { out, err, .. } = keylane(shell, words).await;
        let text = out + &err;
        assert!(text.contains("renamed or will return") && text.contains("permanently"), "{words}: {text}");
        commands.extend(text.split('`').filter(|part| part.contains("handlers retire")).map(str::to_owned));
    }
    commands.dedup();
    assert!(commands.len() == 1 && commands[0].contains("--expect-outbox"), "{commands:?}");
    commands.remove(0)
}

async fn a_type_that_no_worker_takes_is_reported_with_its_repair(url: &str) {
    let shell = &shop(url).await;
    keylane(shell, "handlers publish mail --type u").await.has(0, "");
    sql(url, "UPDATE shop_record SET record_type = 'u' WHERE id = 2").await;
    deploy(url, r#""mail":{"record_types":["u"]}"#).await;
    set_aside(url).await;
    keylane(shell, "status --json").await.has(0, "missing_handler");
    let command = remedy(shell).await;
    assert!(command.starts_with("keylane handlers retire mail --type t --discard --dry-run"), "{command}");
    shell.run(command_of(shell.run(&command).await.has(0, "deleted: 1"))).await.has(0, "discarded: 1");
    assert_eq!(sql(url, "SELECT record_type FROM shop_record WHERE status = 0").await, ["u"]);
    keylane(shell, "doctor").await.lacks("retire");
}

#[tokio::test]
async fn the_command_names_what_must_be_retired() {
    let other_type = r#""mail":{"record_types":["tu"]}"#;
    for (handlers, routes, expected) in [
        (r#""sms":{"record_types":["t"]}"#, "SELECT 1", "mail --discard"),
        (other_type, "UPDATE shop_handler SET record_type = 't*'", "mail --type 't*' --discard"),
        (other_type, "DELETE FROM shop_handler", "mail --type t --discard"),
    ] {
        let file = File::new("unhandled");
        let (url, shell) = (&file.url(), &shop(&file.url()).await);
        deploy(url, handlers).await;
        sql(url, routes).await;
        set_aside(url).await;
        let command = remedy(shell).await;
        assert!(command.contains(expected), "{command}");
        shell.run(command_of(shell.run(&command).await.has(0, "deleted: 2"))).await.has(0, "discarded: 2");
        keylane(shell, "status --check").await.has(0, "No alarms");
    }
}

#[tokio::test]
async fn explain_leads_from_a_failed_record_to_its_missing_handler() {
    let file = File::new("failed-unhandled");
    let (url, shell) = (&file.url(), &shop(&file.url()).await);
    // A worker that has not reported its handlers may have this one.
    deploy(url, "").await;
    keylane(shell, "explain a").await.has(0, "keylane failed retry 1");
    deploy(url, r#""sms":{"record_types":["t"]}"#).await;
    let said = keylane(shell, "explain a").await;
    said.has(0, "No worker reports a handler mail for t")
        .has(0, "keylane doctor --config")
        .lacks("failed retry");
    said.has(0, "retry it after the deploy");
    assert!(keylane(shell, "doctor").await.out.contains("handlers retire mail --discard --dry-run"));
}

#[tokio::test]
async fn patterns_aliases_and_rollouts_are_not_reported() {
    let file = File::new("handled");
    let (url, shell) = (&file.url(), &shop(&file.url()).await);
    let is_quiet = async || {
        keylane(shell, "doctor").await.has(0, "").lacks("retire");
        keylane(shell, "status --json").await.lacks("missing_handler");
    };
    // An undecodable record is stored like this too.
    set_aside(url).await;
    keylane(shell, "handlers publish mail --type 't*'").await.has(0, "");
    for handlers in
        ["", r#""mail":{"record_types":["*"]}"#, r#""post":{"aliases":["mail"],"record_types":["t"]}"#]
    {
        deploy(url, handlers).await;
        is_quiet().await;
    }
    let new = r#"INSERT INTO shop_instance (instance_id, name, version, state, report, reported_at)
        SELECT '00000000-0000-7000-8000-000000000000', 'new', version, state, replace(report, '"t"', '"u"'), reported_at
        FROM shop_instance"#;
    sql(url, new).await;
    keylane(shell, "handlers publish mail --type u").await.has(0, "");
    is_quiet().await;
}

#[tokio::test]
async fn a_type_that_only_some_workers_take_is_a_warning_after_the_rollout() {
    let file = File::new("partial-type");
    let (url, shell) = (&file.url(), &shop(&file.url()).await);
    keylane(shell, "handlers publish mail --type u").await.has(0, "");
    deploy(url, r#""mail":{"record_types":["t","u"]}"#).await;
    let old = "INSERT INTO shop_instance (instance_id, name, version, state, reported_at)
        SELECT '00000000-0000-7000-8000-000000000000', 'old', version, state, reported_at FROM shop_instance";
    sql(url, old).await;
    for (handlers, is_lacking) in [
        (r#""mail":{"record_types":["t"]}"#, true),
        (r#""post":{"aliases":["mail"],"record_types":["t*"]}"#, true),
        (r#""post":{"aliases":["mail"],"record_types":["t","u"]}"#, false),
        (r#""mail":{"record_types":["*"]}"#, false),
        ("", false),
    ] {
        let report = format!(r#"{{"stale_after_ms":900000,"handlers":{{{handlers}}}}}"#);
        sql(url, &format!("UPDATE shop_instance SET report = '{report}' WHERE name = 'old'")).await;
        let said = keylane(shell, "doctor --max-rollout 0s").await;
        said.has(0, "").lacks("retire");
        assert_eq!(said.out.contains("warn  handlers"), is_lacking, "{handlers}: {said:#?}");
        assert_eq!(said.out.contains("mail does not take u on old\n"), is_lacking, "{handlers}: {said:#?}");
        keylane(shell, "doctor").await.lacks("warn  handlers");
        keylane(shell, "status --json").await.lacks("missing_handler");
    }
}

#[tokio::test]
async fn a_type_that_blocks_no_key_is_a_warning() {
    let file = File::new("unused-type");
    let (url, shell) = (&file.url(), &shop(&file.url()).await);
    deploy(url, r#""mail":{"record_types":["t"]}"#).await;
    keylane(shell, "handlers publish mail --type u --type v").await.has(0, "");
    keylane(shell, "doctor").await.has(0, "mail --type u --discard").has(0, "mail --type v --discard");
    keylane(shell, "status --json").await.lacks("missing_handler");
}

#[tokio::test]
async fn a_command_in_an_error_is_not_completed() {
    let file = File::new("error-text");
    let (url, shell) = (&file.url(), &shop(&file.url()).await);
    deliver(url, "shop_", &[("b", "no")]).await;
    deploy(url, r#""sms":{"record_types":["t"]}"#).await;
    let waiting = "UPDATE shop_lane SET since = 0; UPDATE shop_record SET created_at = 0; \
                   UPDATE shop_lane SET reason = 'unroutable' WHERE record_key = 'b'";
    sql(url, waiting).await;
    for (words, code) in [("doctor", 1), ("status", 0), ("status --table", 0)] {
        keylane(shell, words).await.has(code, ERROR).has(code, "mail --discard --dry-run --config");
    }
}

#[tokio::test]
async fn a_type_that_was_written_by_hand_stays_out_of_the_command() {
    let file = File::new("odd-type");
    let (url, shell) = (&file.url(), &shop(&file.url()).await);
    deploy(url, r#""mail":{"record_types":["t"]}"#).await;
    sql(url, "UPDATE shop_record SET record_type = '$HOME' || char(27)").await;
    set_aside(url).await;
    assert!(remedy(shell).await.contains("--type TYPE --discard"));
    keylane(shell, "status --table").await.lacks("\u{1b}");
}

#[tokio::test]
async fn completing_a_rename_warns_against_a_rollback() {
    let file = File::new("rename");
    let (url, shell) = (&file.url(), &shop(&file.url()).await);
    sql(url, "UPDATE shop_handler SET successor = 'post'").await;
    keylane(shell, "handlers publish sms --type t").await.has(0, "");
    keylane(shell, "handlers retire sms").await.has(0, "retired").lacks("roll");
    let said = keylane(shell, "handlers retire mail").await;
    said.has(0, "rename of mail to post").has(0, "do not roll back").has(0, "alias may stay");
    assert_eq!(said.out, "mail is retired\n");
}

#[tokio::test]
async fn doctor_fails_for_workers_that_share_no_handler() {
    let file = File::new("strangers");
    let (url, shell) = (&file.url(), &shop(&file.url()).await);
    sql(url, "DELETE FROM shop_record; DELETE FROM shop_lane").await;
    deploy(url, r#""mail":{"record_types":["t"]}"#).await;
    let peer = "CREATE TEMP TABLE peer AS SELECT * FROM shop_instance; \
                UPDATE peer SET instance_id = '00000000-0000-7000-8000-000000000001', name = 'web-1'; \
                INSERT INTO shop_instance SELECT * FROM peer";
    sql(url, peer).await;
    keylane(shell, "doctor").await.lacks("share no handler");
    sql(url, "UPDATE shop_instance SET report = replace(report, 'mail', 'book') WHERE name = 'web-1'").await;
    keylane(shell, "doctor").await.has(1, "share no handler");
}
