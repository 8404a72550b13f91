//! A suggested command acts on the outbox that was examined, wherever it is pasted.

use serde_json::Value;

use crate::{
    keylane::File,
    scene::{Said, Shell, deliver, on_every_database, sql},
};

on_every_database!(pasted_commands_spare_the_other_outbox);

const B: &str = "--config 'outbox b.toml'";

/// The commands in the remedies of `explain --json` or `doctor --json`.
fn commands(said: &Said) -> Vec<String> {
    let rows = said.out.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let remedies = Vec::from_iter(rows.filter_map(|row| row["remedy"].as_str().map(str::to_owned)));
    let parts = remedies.iter().flat_map(|remedy| remedy.split('`'));
    parts.filter(|part| part.starts_with("keylane ")).map(str::to_owned).collect()
}

/// Pastes what the command suggests, and returns the commands.
async fn paste(shell: &Shell, examine: &str) -> String {
    let mut commands = commands(&shell.run(&format!("keylane {B} {examine} --json")).await);
    // Two checks can have the same remedy.
    commands.dedup();
    for command in &commands {
        let said = shell.run(command).await;
        assert!(
            said.code == 0 || command.starts_with("keylane doctor") && said.err.is_empty(),
            "{command}: {said:#?}"
        );
        assert!(command.contains("outbox b.toml"), "{command}");
    }
    commands.join("\n")
}

/// Everything that a suggested command can change.
async fn state_of_a(url: &str) -> Vec<Vec<String>> {
    let mut state = Vec::new();
    for query in [
        "SELECT record_key FROM outbox_record WHERE status = 2 ORDER BY id",
        "SELECT record_key FROM outbox_dead_letter",
        "SELECT handler FROM outbox_handler",
        "SELECT paused FROM outbox_meta",
    ] {
        state.push(sql(url, query).await);
    }
    state
}

async fn pasted_commands_spare_the_other_outbox(url: &str) {
    let shell = Shell::new(url);
    shell.write(
        "outbox b.toml",
        "table_prefix = 'b_'\ncluster.rebalance_interval = '100ms'\nschedule.route_refresh = '1s'",
    );
    shell.write("FILE", "1");
    deliver(url, "outbox_", &[("a", "no"), ("b", "no"), ("c", "no")]).await;
    shell.run("keylane handlers pause mail").await.has(0, "paused");
    let before = state_of_a(url).await;
    let suggests = async |examine: &str, expected: &str| {
        let pasted = paste(&shell, examine).await;
        assert!(pasted.contains(expected), "{examine} does not suggest {expected}: {pasted}");
        assert_eq!(state_of_a(url).await, before, "{pasted}");
    };

    shell.run(&format!("keylane {B} doctor")).await.has(1, "table_prefix = \"outbox_\"").has(1, "--config");
    suggests("doctor", "keylane migrate").await;
    deliver(url, "b_", &[("a", "no"), ("b", "no"), ("c", "no")]).await;
    suggests("explain a", "keylane failed retry 1").await;
    assert_eq!(sql(url, "SELECT record_key FROM b_record WHERE status = 0").await, ["a"]);
    suggests("explain a", "keylane instances list").await;
    shell.run(&format!("keylane {B} handlers pause mail")).await.has(0, "paused");
    shell.run(&format!("keylane {B} status --table")).await.has(0, "resume mail --config");
    suggests("explain a", "keylane handlers resume mail").await;
    let bury = "INSERT INTO b_dead_letter (id, created_at, event_id, partition_no, record_key, handler, record_type, \
                content_type, payload, attempts, target, error, error_kind) SELECT 90, created_at, event_id, partition_no, \
                record_key, handler, record_type, content_type, payload, 1, '', '', '' FROM b_record WHERE id = 1";
    sql(url, bury).await;
    suggests("explain 90", "keylane dead-letters retry 90").await;

    // A live worker that owns everything and has the handler, and a record that it has set aside.
    let worker = "UPDATE b_instance SET state = 'ACTIVE', \
                  report = '{\"stale_after_ms\":900000,\"handlers\":{\"mail\":{\"record_types\":[\"t\"]}}}'; \
                  UPDATE b_partition SET owner = (SELECT max(instance_id) FROM b_instance); \
                  UPDATE b_record SET status = 3 WHERE id IN (2, 3); UPDATE b_lane SET reason = 'unroutable'";
    sql(url, worker).await;
    suggests("explain b", "keylane held replace 2").await;
    shell.run(&format!("keylane {B} handlers pause mail")).await.has(0, "paused");
    suggests("doctor", "keylane handlers resume mail").await;
    sql(url, "DELETE FROM b_handler").await;
    suggests("doctor", "keylane handlers publish mail").await;
    sql(url, "UPDATE b_instance SET report = replace(report, 'mail', 'sms')").await;
    suggests("explain c", "keylane doctor").await;
    suggests("doctor", "keylane handlers retire mail").await;
    sql(url, "UPDATE b_partition SET owner = NULL").await;
    suggests("doctor", "keylane instances").await;
}

#[tokio::test]
async fn a_command_pasted_into_another_environment_is_rejected() {
    let files = ["examined", "other"].map(File::new);
    let [examined, other] = [files[0].url(), files[1].url()];
    for url in [&examined, &other] {
        deliver(url, "outbox_", &[("a", "no")]).await;
    }
    let shell = Shell::new(&other);
    let failed = async |url| sql(url, "SELECT id FROM outbox_record WHERE status = 2").await.len();
    let inline = commands(&shell.run(&format!("DATABASE_URL='{examined}' keylane explain a --json")).await);
    shell.run(&inline[0]).await.has(1, "another outbox");
    assert_eq!((failed(&examined).await, failed(&other).await), (1, 1));

    let by_flag =
        commands(&shell.run(&format!("keylane --database-url '{examined}' explain a --json")).await);
    shell.run(&by_flag[0]).await.has(0, "1 failed record");
    assert_eq!((failed(&examined).await, failed(&other).await), (0, 1));
}

#[tokio::test]
async fn a_suggestion_names_its_shard() {
    let files = ["eu", "us"].map(File::new);
    let shell = Shell { database_url: None, ..Shell::new("") };
    shell.write(
        "outbox b.toml",
        &format!("[relay.shards]\neu = '{}'\nus = '{}'", files[0].url(), files[1].url()),
    );
    for file in &files {
        deliver(&file.url(), "outbox_", &[("a", "no")]).await;
    }
    assert!(paste(&shell, "--shard us explain a").await.contains("--shard us"));
    let failed =
        async |file: &File| sql(&file.url(), "SELECT id FROM outbox_record WHERE status = 2").await.len();
    assert_eq!((failed(&files[0]).await, failed(&files[1]).await), (1, 0));
    shell.run(&format!("keylane {B} --shard us handlers pause mail")).await.has(0, "paused");
    shell.run(&format!("keylane {B} status --table")).await.has(0, "--shard us");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_suggestion_has_no_password() {
    crate::keylane::on_postgres("no_password", async |url| {
        deliver(url, "outbox_", &[("a", "no")]).await;
        let shell = Shell::new("sqlite://unused");
        let secret = format!("{}?password=swordfish&token=letmein", url.replacen('@', ":hunter2@", 1));
        let said = shell.run(&format!("keylane --database-url '{secret}' explain a --json")).await;
        said.has(0, "omit the password").lacks("hunter2").lacks("swordfish").lacks("letmein");
        // The test server asks for no password.
        shell.run(&commands(&said)[0]).await.has(0, "1 failed record");
    })
    .await;
}
