//! What the commands say about records that wait: in a rollout, behind a pause, and without a handler.

use keylane::{Mode, RawEvent, ScheduleOptions, partition::Partition};
use keylane_testkit::outbox::recorder::eventually;
use serde_json::Value;
use sqlx::{AssertSqlSafe, SqlitePool, raw_sql};

use crate::{
    keylane::File,
    operate::{command, json, run, service, service_in, service_in_group},
};

const MODES: [Mode; 2] = [Mode::Partitioned, Mode::Claimed];

fn database(name: &str) -> (File, String, SqlitePool) {
    let file = File::new(name);
    let url = file.url();
    let pool = SqlitePool::connect_lazy(&url).unwrap();
    (file, url, pool)
}

/// Schedules events for the published handlers.
pub(crate) async fn schedule(pool: &SqlitePool, key: &str, count: usize) {
    let outbox = service(pool.clone(), &[]).await;
    let mut tx = pool.begin().await.unwrap();
    for _ in 0..count {
        outbox.schedule_raw(&mut tx, RawEvent::new("t", key, "1"), ScheduleOptions::new()).await.unwrap();
    }
    tx.commit().await.unwrap();
}

async fn execute(pool: &SqlitePool, sql: &str) {
    raw_sql(AssertSqlSafe(sql.to_owned())).execute(pool).await.unwrap();
}

async fn until_reported(url: &str) {
    let has_reported = |row: &Value| row["handlers"].as_array().is_some_and(|ids| !ids.is_empty());
    eventually("a report", async || json(url, "instances").await.pop().filter(has_reported)).await;
}

async fn until_held(url: &str, count: u64) {
    let is_held = |status: &Value| status["held"]["value"] == count && status["pending"]["value"] == 0;
    eventually("held records", async || json(url, "status").await.pop().filter(is_held)).await;
}

#[tokio::test]
async fn explain_never_advises_discarding_a_record_of_a_rollout() {
    for mode in MODES {
        let (_file, url, pool) = &database("rollout");
        let _old = service_in(mode, pool.clone(), &["mail"]).await.start().await.unwrap();
        service_in(mode, pool.clone(), &["mail", "sms"]).await.publish_handlers().await.unwrap();
        schedule(pool, "a", 1).await;
        until_held(url, 1).await;
        // The new row below copies the time of this report.
        until_reported(url).await;
        let explained = async || json(url, "explain a").await.pop().unwrap();
        let found = eventually("a worker", async || {
            Some(explained().await).filter(|found| found["reason"] == "unroutable")
        });
        assert!(found.await["remedy"].as_str().unwrap().starts_with("keylane doctor --"));

        // The row of a new worker that has not taken the record yet. The old one must not count it as a member.
        let new = r#"INSERT INTO outbox_instance (instance_id, name, version, state, report, reported_at)
            SELECT '00000000-0000-7000-8000-000000000000', 'new', version, 'CLAIMING',
                   '{"stale_after_ms":600000,"handlers":{"sms":{"lane":"sms","record_types":["*"]}}}', reported_at
            FROM outbox_instance"#;
        let without_report = "UPDATE outbox_instance SET report = NULL WHERE name <> 'new'";
        for change in [new, without_report] {
            execute(pool, change).await;
            let found = explained().await;
            assert!(found["reason"] == "rollout" && found["remedy"].is_null(), "{mode:?}: {found}");
            assert_eq!(run(url, "status --check").await.0, 0);
        }
    }
}

#[tokio::test]
async fn a_record_that_stays_unroutable_raises_an_alarm() {
    for mode in MODES {
        let (_file, url, pool) = &database("unroutable");
        service_in(mode, pool.clone(), &["gone"]).await.publish_handlers().await.unwrap();
        let _running = service_in(mode, pool.clone(), &["mail"]).await.start().await.unwrap();
        schedule(pool, "a", 3).await;
        until_held(url, 3).await;
        assert_eq!(run(url, "status --check").await.0, 0);
        execute(pool, "UPDATE outbox_lane SET since = since - 3600000000").await;
        execute(
            pool,
            "UPDATE outbox_record SET waiting_since = coalesce(waiting_since, created_at) - 3600000000",
        )
        .await;
        let (code, text) = run(url, "status --check").await;
        assert!(code == 3 && text.starts_with("[ALERT] oldest unroutable"), "{mode:?}: {text}");
    }
}

#[tokio::test]
async fn explain_names_a_pause_beyond_its_search() {
    let (_file, url, pool) = &database("beyond");
    let outbox = service(pool.clone(), &["mail"]).await;
    outbox.publish_handlers().await.unwrap();
    assert!(outbox.admin().pause_handler("mail").await.unwrap());
    let _running = outbox.start().await.unwrap();
    let mut keys = (0..).map(|number| format!("key-{number}"));
    schedule(pool, &keys.find(|key| Partition::of(key) == Partition::of("a")).unwrap(), 1_000).await;
    schedule(pool, "a", 1).await;
    let owned = async || json(url, "explain a").await.pop().filter(|found| found["reason"] != "no_owner");
    assert!(
        eventually("an owner", owned).await["remedy"]
            .as_str()
            .unwrap()
            .starts_with("keylane handlers resume mail --")
    );
}

#[tokio::test]
async fn every_handler_has_the_age_of_its_ready_records() {
    let (_file, url, pool) = &database("ages");
    service(pool.clone(), &["mail", "sms"]).await.publish_handlers().await.unwrap();
    schedule(pool, "a", 1).await;
    let handlers = json(url, "handlers").await;
    assert_eq!(handlers.iter().filter(|row| row["oldest_ready_seconds"].is_number()).count(), 2);
}

#[tokio::test]
async fn doctor_finds_a_mode_that_stops_the_start() {
    for (tables, configured) in [(Mode::Claimed, "partitioned"), (Mode::Partitioned, "claimed")] {
        let (file, url, pool) = &database("mode");
        let _running = service_in(tables, pool.clone(), &["mail"]).await.start().await.unwrap();
        let config = file.0.join("mode.toml");
        std::fs::write(&config, format!("mode = '{configured}'")).unwrap();
        let is_found = |row: &Value| row["check"] == "mode" && row["level"] == "bad";
        eventually("a worker", async || json(url, "instances").await.pop()).await;
        let rows = json(url, &format!("doctor --config {}", config.display())).await;
        assert!(rows.iter().any(is_found), "{rows:#?}");
    }
}

#[tokio::test]
async fn keys_lists_blocked_ones_first_across_pages() {
    let (_file, url, pool) = &database("pages");
    service(pool.clone(), &["mail"]).await;
    for (id, reason) in (1..).zip(["retrying", "blocked", "retrying", "retrying", "unroutable", "blocked"]) {
        let columns = "partition_no, record_key, handler, reason, record_id";
        execute(
            pool,
            &format!("INSERT INTO outbox_lane ({columns}) VALUES (0, '{id}', 'mail', '{reason}', {id})"),
        )
        .await;
    }
    for limit in 1..=7 {
        let (mut records, mut after) = (Vec::new(), Some(String::new()));
        while let Some(option) = after {
            let words = format!("keys --json --limit {limit} {option}");
            let output = crate::operate::command(url, &words).output().await.unwrap();
            let [rows, hint] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
            records
                .extend(rows.lines().map(|row| serde_json::from_str::<Value>(row).unwrap()["record"].take()));
            after = hint.find("--after").map(|at| hint[at..].to_owned());
        }
        assert_eq!(records, [2, 5, 6, 1, 3, 4], "{limit}");
    }
}

#[tokio::test]
async fn an_interrupted_discard_of_held_records_prints_its_count() {
    let (_file, url, pool) = &database("interrupted");
    service(pool.clone(), &["gone"]).await.publish_handlers().await.unwrap();
    schedule(pool, "a", 150).await;
    let running = service(pool.clone(), &["mail"]).await.start().await.unwrap();
    until_held(url, 150).await;
    running.shutdown().await;
    let fault = "CREATE TRIGGER fault BEFORE DELETE ON outbox_record WHEN old.id = 150 \
                 BEGIN SELECT raise(ABORT, 'no'); END";
    execute(pool, fault).await;
    assert_eq!(run(url, "held discard --all --yes").await, (1, "99 held records deleted\n".to_owned()));
}

#[tokio::test]
async fn replay_warns_of_newer_events_that_come_first() {
    let (_file, url, pool) = &database("overtaken");
    let running = service(pool.clone(), &["mail"]).await.start().await.unwrap();
    schedule(pool, "a", 2).await;
    schedule(pool, "b", 1).await;
    until_held(url, 0).await;
    running.shutdown().await;
    let replay =
        async |words| json(url, &format!("replay --handler mail --since 1h {words}")).await.remove(0);
    assert_eq!(replay("--key b").await["keys_with_newer_records"], 0);
    schedule(pool, "a", 2).await;
    schedule(pool, "c", 1).await;
    assert_eq!(replay("--dry-run").await["keys_with_newer_records"], 1, "b has only its own copy");
    let output = command(url, "replay --handler mail --since 1h").output().await.unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).starts_with("warning: "), "{output:?}");
}

#[tokio::test]
async fn replay_names_the_ids_that_a_handler_may_have_had() {
    let (_file, url, pool) = &database("renamed_replay");
    let running = service(pool.clone(), &["audit", "mail", "mailer"]).await.start().await.unwrap();
    schedule(pool, "a", 2).await;
    until_held(url, 0).await;
    running.shutdown().await;
    let warnings = async || {
        let output = command(url, "replay --handler mailer --since 1h --dry-run").output().await.unwrap();
        String::from_utf8(output.stderr).unwrap()
    };
    assert_eq!(warnings().await, "");
    // A rename in progress, and a completed one.
    for change in ["UPDATE outbox_handler SET successor = 'mailer'", "DELETE FROM outbox_handler"] {
        crate::scene::sql(url, &format!("{change} WHERE handler = 'mail'")).await;
        let said = warnings().await;
        assert!(
            said.contains("--handler mail`") && said.contains(": 2.") && !said.contains("audit"),
            "{said}"
        );
    }
    let help = command(url, "replay --help").output().await.unwrap();
    assert!(String::from_utf8_lossy(&help.stdout).contains("transactional"));
}

#[tokio::test]
async fn a_rolled_back_canary_raises_an_alarm_whose_command_clears_it() {
    let (_file, url, pool) = &database("canary");
    let old = service_in_group(pool.clone(), &["mail"]).await;
    let canary = service_in_group(pool.clone(), &["audit", "mail"]).await.start().await.unwrap();
    let refused = async || {
        let output = command(url, "handlers retire audit --discard").output().await.unwrap();
        String::from_utf8_lossy(&output.stderr).contains("still has").then_some(())
    };
    until_reported(url).await;
    let was_refused = refused().await;
    canary.shutdown().await;
    let running = old.start().await.unwrap();
    for key in ["a", "b"] {
        schedule(pool, key, 5).await;
    }
    until_held(url, 20).await;
    until_reported(url).await;
    execute(pool, "UPDATE outbox_lane SET since = since - 40000000").await;
    let (code, text) = run(url, "status --check").await;
    assert!(
        code == 3 && text.contains("`keylane handlers retire audit --discard --dry-run --"),
        "{code}: {text}"
    );
    assert_eq!(was_refused, Some(()), "while the canary ran");
    let is_degraded = || running.health().state.to_string().contains("retire audit --discard --dry-run");
    eventually("the health", async || is_degraded().then_some(())).await;

    assert_eq!(json(url, "handlers retire audit --discard").await[0]["discarded"], 10);
    until_held(url, 0).await;
    let delivered =
        sqlx::query_scalar::<_, i64>("SELECT count(*) FROM outbox_archive WHERE handler = 'mail'");
    assert_eq!(delivered.fetch_one(pool).await.unwrap(), 10);
    assert_eq!(run(url, "status --check").await.0, 0);
}

#[tokio::test]
async fn repairs_name_the_real_state_and_list_shows_their_selection() {
    let (file, url, pool) = &database("states");
    service(pool.clone(), &["mail"]).await.publish_handlers().await.unwrap();
    schedule(pool, "a", 4).await;
    let states =
        "UPDATE outbox_record SET status = 4, next_attempt_at = (unixepoch() + 86400) * 1000000 WHERE id < 3;
                  UPDATE outbox_record SET attempts = 1, last_error = 'down' WHERE id IN (2, 3);
                  UPDATE outbox_record SET status = 2 WHERE id = 3";
    execute(pool, states).await;
    for (options, expected) in [
        ("--state scheduled --all", &["scheduled"][..]),
        ("--state retrying --error down", &["retrying"]),
        ("--key a", &["failed"]),
        ("1 2 3 4", &["scheduled", "retrying", "failed"]),
    ] {
        let listed = json(url, &format!("failed list {options}")).await;
        assert_eq!(Vec::from_iter(listed.iter().map(|row| row["state"].as_str().unwrap())), expected);
        assert!(listed.iter().all(|row| row["due_at"].is_string() == (row["state"] != "failed")));
    }
    let payload = file.0.join("payload.json");
    std::fs::write(&payload, "{}").unwrap();
    let replace =
        async |id| run(url, &format!("failed replace {id} --payload {}", payload.display())).await.0;
    assert_eq!([replace(1).await, replace(2).await, replace(2).await], [1, 0, 1], "the second made it due");
    assert_eq!(run(url, "failed discard --state retrying 1").await.0, 1);
    assert_eq!(run(url, "failed discard 1").await, (0, "1 scheduled record deleted\n".to_owned()));
    let both = "1 failed record deleted\n1 retrying record deleted\n";
    assert_eq!(run(url, "failed discard 2 3").await, (0, both.to_owned()));
}

#[tokio::test]
async fn deferred_records_are_listed_and_retried_without_others() {
    let (_file, url, pool) = &database("deferred");
    service(pool.clone(), &["mail"]).await.publish_handlers().await.unwrap();
    schedule(pool, "a", 4).await;
    let wait = "UPDATE outbox_record SET status = 4, next_attempt_at = (unixepoch() + 3600) * 1000000 WHERE id < 4;
        UPDATE outbox_record SET last_error = 'deferred until the rate of its account has a free turn' WHERE id = 1;
        UPDATE outbox_record SET attempts = 1, last_error = 'down' WHERE id = 2";
    execute(pool, wait).await;
    assert_eq!(json(url, "failed list --state deferred").await.len(), 1);
    let (code, text) = run(url, "failed retry --state deferred --all").await;
    assert!(code == 0 && text.contains("1 deferred record"), "{text}");
    let waits =
        "SELECT id FROM outbox_record WHERE next_attempt_at > (unixepoch() + 60) * 1000000 ORDER BY id";
    assert_eq!(sqlx::query_scalar::<_, i64>(waits).fetch_all(pool).await.unwrap(), [2, 3]);
}

#[tokio::test]
async fn a_due_reminder_is_pending_everywhere_and_can_still_be_discarded() {
    let (_file, url, pool) = &database("due");
    service(pool.clone(), &["mail"]).await.publish_handlers().await.unwrap();
    schedule(pool, "a", 1).await;
    execute(pool, "UPDATE outbox_record SET status = 4, next_attempt_at = (unixepoch() - 1) * 1000000").await;
    assert_eq!(json(url, "status").await[0]["pending"]["value"], 1);
    assert_eq!(json(url, "failed list 1").await[0]["state"], "pending");
    assert!(json(url, "failed list --state scheduled").await.is_empty());
    assert_eq!(run(url, "failed discard 1").await.0, 0);
    assert_eq!(json(url, "status").await[0]["pending"]["value"], 0);
}

#[tokio::test]
async fn a_bulk_retry_takes_slow_retries_and_a_bulk_discard_does_not() {
    let (_file, url, pool) = &database("slow-retries");
    service(pool.clone(), &["mail"]).await.publish_handlers().await.unwrap();
    for key in ["slow", "early", "reminder"] {
        schedule(pool, key, 1).await;
    }
    let wait = "UPDATE outbox_record SET status = 4, next_attempt_at = (unixepoch() + 3600) * 1000000;
        UPDATE outbox_record SET attempts = 4, last_error = 'retries exhausted: down' WHERE id = 1;
        UPDATE outbox_record SET attempts = 1, last_error = 'down' WHERE id = 2";
    execute(pool, wait).await;
    run(url, "failed discard --all --yes").await;
    assert_eq!(json(url, "failed list --state retrying").await.len(), 2);
    assert_eq!(run(url, "failed retry --all").await.0, 0);
    let waits =
        "SELECT id FROM outbox_record WHERE next_attempt_at > (unixepoch() + 60) * 1000000 ORDER BY id";
    assert_eq!(sqlx::query_scalar::<_, i64>(waits).fetch_all(pool).await.unwrap(), [2, 3]);
}

#[tokio::test]
async fn doctor_reports_the_delayed_records_of_a_retired_handler() {
    let (_file, url, pool) = &database("retired-reminder");
    let former = service(pool.clone(), &["gone"]).await;
    former.publish_handlers().await.unwrap();
    schedule(pool, "a", 1).await;
    execute(pool, "UPDATE outbox_record SET status = 4, next_attempt_at = (unixepoch() + 3600) * 1000000")
        .await;
    assert!(former.admin().retire_handler("gone").await.unwrap());
    let _running = service(pool.clone(), &["mail"]).await.start().await.unwrap();
    until_reported(url).await;
    assert!(run(url, "doctor").await.1.contains("gone has undelivered records, and no live worker has it"));
}
