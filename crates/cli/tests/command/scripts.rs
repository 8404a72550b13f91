//! A printed migration that fails, in a client that continues after errors, leaves a schema that can be migrated.

use keylane::{Outbox, sqlx::Postgres};
use keylane_testkit::outbox::recorder::eventually;
use sqlx::{Connection, PgConnection, raw_sql};

use crate::{
    keylane::{on_mariadb, on_mysql, on_postgres},
    scene::{Shell, on_every_database, sql},
};

on_every_database! {
    #[cfg_attr(not(feature = "server-tests"), ignore = "needs the sqlite3 shell")]
    a_failed_step_leaves_the_version
    #[cfg_attr(not(feature = "server-tests"), ignore = "needs the sqlite3 shell")]
    a_script_checks_the_version
    migrate_restores_the_partitions
    doctor_warns_of_routines_that_lose_events
    a_tool_can_migrate_in_fixed_steps_and_remove_everything
}

const VERSION: &str = "SELECT schema_version FROM outbox_meta";

/// The command line of the database's own client, set to continue after an error.
pub(crate) fn client(url: &str) -> String {
    match url.split_once("://").unwrap() {
        ("postgres", _) => format!("psql -Xq -v ON_ERROR_ROLLBACK=on '{url}'"),
        ("sqlite", rest) => format!("sqlite3 '{}'", rest.split('?').next().unwrap()),
        (_, rest) => {
            let [user, password, host, port, database] = Vec::from_iter(rest.split([':', '@', '/']))[..]
            else {
                panic!("{url}")
            };
            format!(
                "mariadb --no-defaults --force -h {host} -P {port} -u {user} --password={password} {database}"
            )
        }
    }
}

/// Creates the tables of this version.
pub(crate) async fn create(shell: &Shell, url: &str, version: i64) {
    let whole = shell.run("keylane migrate --print").await.out;
    let rest = shell.run(&format!("keylane migrate --print --from {version}")).await.out;
    let script = whole.strip_suffix(&rest).unwrap();
    // The system's sqlite3 may be too old for the defaults in the first version.
    if url.starts_with("sqlite") {
        sql(url, script).await;
    } else {
        shell.write("old.sql", script);
        shell.run(&format!("{} < old.sql", client(url))).await.has(0, "").lacks("ERROR");
    }
    assert_eq!(sql(url, VERSION).await, [version.to_string()]);
}

async fn a_failed_step_leaves_the_version(url: &str) {
    let shell = Shell::new(url);
    create(&shell, url, 5).await;
    let upgrade = format!("keylane migrate --print --from 5 | {}", client(url));
    sql(url, "ALTER TABLE outbox_start RENAME TO moved").await;
    shell.run(&upgrade).await;
    assert_eq!(sql(url, VERSION).await, ["5"]);
    sql(url, "ALTER TABLE moved RENAME TO outbox_start").await;
    if url.starts_with("mysql") {
        shell.run("keylane migrate").await.has(0, "up to date");
    } else {
        // Nothing is left of the first attempt, or a column would exist already.
        assert_eq!(shell.run(&upgrade).await.err.to_lowercase().matches("error").count(), 0);
    }
    assert_eq!(sql(url, VERSION).await, [(Outbox::<Postgres>::SCHEMA_VERSIONS.end() - 1).to_string()]);
    shell.run("keylane status --table").await.has(0, "No alarms");
}

async fn a_script_checks_the_version(url: &str) {
    let shell = Shell::new(url);
    create(&shell, url, 4).await;
    let said = shell.run(&format!("keylane migrate --print --from 5 | {}", client(url))).await;
    assert!(said.err.contains("needs version 5"), "{said:#?}");
    assert_eq!(sql(url, VERSION).await, ["4"]);
    shell.run("keylane migrate").await.has(0, "up to date");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_lock_timeout_leaves_the_version() {
    on_postgres("lock_timeout", async |url| {
        let shell = Shell::new(url);
        create(&shell, url, 5).await;
        let mut producer = PgConnection::connect(url).await.unwrap();
        let schedule = "INSERT INTO outbox_handler VALUES ('t', 'h'); SELECT outbox_schedule('t', 'k', '1')";
        let mut open = producer.begin().await.unwrap();
        raw_sql(schedule).execute(&mut *open).await.unwrap();
        let upgrade =
            format!("keylane migrate --print --from 5 | PGOPTIONS='-c lock_timeout=50' psql -X '{url}'");
        shell.run(&upgrade).await.has(0, "lock timeout");
        open.commit().await.unwrap();
        assert_eq!(sql(url, VERSION).await, ["5"]);
        shell.run("keylane migrate").await.has(0, "up to date");
    })
    .await;
}

async fn doctor_warns_of_routines_that_lose_events(url: &str) {
    let shell = Shell::new(url);
    create(&shell, url, 9).await;
    let is_mariadb = url.starts_with("mysql") && sql(url, "SELECT version()").await[0].contains("MariaDB");
    // As after restoring the routines from an older dump.
    sql(url, "UPDATE outbox_meta SET schema_version = 10").await;
    let said = shell.run("keylane doctor").await;
    assert_eq!(said.out.contains("warn  routines") && said.out.contains("trigger"), is_mariadb, "{said:#?}");
    sql(url, "UPDATE outbox_meta SET schema_version = 9").await;
    shell.run("keylane migrate").await.has(0, "up to date");
    shell.run("keylane doctor").await.lacks("warn  routines");
}

/// Removes MariaDB's executable comments, as the client of MySQL 8.0 does by default.
const STRIP_COMMENTS: &str = r"sed 's|/\*M![^*]*\*/||g'";

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_client_that_strips_comments_fails_only_on_mariadb() {
    let upgrade = async |url: &str| {
        let shell = Shell::new(url);
        create(&shell, url, 9).await;
        let said = shell
            .run(&format!("keylane migrate --print --from 9 | {STRIP_COMMENTS} | {}", client(url)))
            .await;
        (sql(url, VERSION).await.concat(), said.err.contains("--comments"))
    };
    on_mariadb("stripped", async |url| assert_eq!(upgrade(url).await, ("9".to_owned(), true))).await;
    on_mysql("stripped", async |url| assert_eq!(upgrade(url).await, ("12".to_owned(), false))).await;
}

/// The script of 0.1.5 set the version even if the client had stripped its steps.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn doctor_names_the_repair_of_routines_that_migration_10_has_missed() {
    on_mariadb("missed_routines", async |url| {
        let shell = Shell::new(url);
        create(&shell, url, 9).await;
        sql(url, "UPDATE outbox_meta SET schema_version = 10").await;
        shell.run("keylane migrate").await.has(0, "up to date");
        let said = shell.run("keylane doctor | grep -A 1 'warn  routines'").await;
        let steps = Vec::from_iter(said.has(0, "trigger").out.split('`').skip(1).step_by(2));
        sql(url, steps[0]).await;
        shell.run(&format!("{} | {} --comments", steps[1], client(url))).await.has(0, "").lacks("ERROR");
        sql(url, steps[3]).await;
        shell.run("keylane doctor").await.lacks("warn  routines");
        let order = "INSERT INTO outbox_handler (record_type, handler) VALUES ('t', 'h'); CREATE TABLE orders (id INT); \
            CREATE TRIGGER placed AFTER INSERT ON orders FOR EACH ROW \
            CALL outbox_schedule_event('t', 'k', '1', 'text/plain', NULL, NULL, NULL, NULL, 'once', @count); \
            INSERT INTO orders VALUES (1); SELECT count(*) FROM outbox_record";
        assert_eq!([sql(url, order).await, sql(url, VERSION).await], [["1"], ["12"]]);
    })
    .await;
}

/// It is not a warning, because `--strict` would then fail on a default MariaDB.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn doctor_advises_interleaved_auto_increment() {
    let check = async |url: &str| {
        let said = Shell::new(url).run("keylane migrate && keylane doctor").await;
        let is_needed = sql(url, "SELECT @@innodb_autoinc_lock_mode").await != ["2"];
        let is_advised =
            said.out.contains("ok    triggers") && said.out.contains("innodb_autoinc_lock_mode = 2");
        assert_eq!(is_advised, is_needed, "{said:#?}");
    };
    on_mariadb("autoinc", check).await;
    on_mysql("autoinc", check).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn migrate_says_what_it_waits_for() {
    on_postgres("migrate_waits", async |url| {
        let shell = Shell::new(url);
        create(&shell, url, 8).await;
        let mut report = PgConnection::connect(url).await.unwrap();
        raw_sql("BEGIN; SELECT FROM outbox_record").execute(&mut report).await.unwrap();
        let end_report = async {
            until_said(&shell, "another transaction").await;
            report.close().await.unwrap();
        };
        tokio::join!(shell.run("keylane migrate 2>said"), end_report).0.has(0, "up to date");
    })
    .await;
}

#[tokio::test]
async fn migrate_waits_for_a_server_that_refuses_connections() {
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let shell = Shell::new(&format!("postgres://nobody@127.0.0.1:{port}/none"));
    let mut migrate = shell.command("exec keylane migrate 2>said").spawn().unwrap();
    until_said(&shell, "waiting up to 60s").await;
    assert!(migrate.try_wait().unwrap().is_none());
}

async fn until_said(shell: &Shell, text: &str) {
    let said = || std::fs::read_to_string(shell.folder.0.join("said")).unwrap_or_default();
    eventually(text, async || said().contains(text).then_some(())).await;
}

#[tokio::test]
async fn migrate_does_not_wait_for_a_missing_file() {
    let shell = Shell::new("sqlite://shop.db");
    shell.run("keylane migrate").await.has(1, "?mode=rwc").has(1, "shop.db").lacks("waiting");
    shell.run("keylane doctor").await.has(1, "?mode=rwc");
}

/// As after loading a dump of the schema without its data.
async fn migrate_restores_the_partitions(url: &str) {
    let shell = Shell::new(url);
    shell.run("keylane migrate").await.has(0, "up to date");
    for damage in [
        "DELETE FROM outbox_partition; DELETE FROM outbox_meta; DELETE FROM outbox_migration",
        "UPDATE outbox_partition SET generation = 7; DELETE FROM outbox_partition WHERE partition_no > 9",
    ] {
        sql(url, damage).await;
        shell.run("keylane doctor").await.has(1, "keylane migrate");
        shell.run("keylane migrate").await.has(0, "up to date");
        assert_eq!(sql(url, "SELECT count(*) FROM outbox_partition").await, ["256"]);
    }
    assert_eq!(sql(url, "SELECT count(*) FROM outbox_partition WHERE generation = 7").await, ["10"]);
}

async fn a_tool_can_migrate_in_fixed_steps_and_remove_everything(url: &str) {
    let shell = Shell::new(url);
    let apply = async |flags: &str| {
        let printed =
            shell.command(&format!("keylane migrate --print --for-tool {flags}")).output().await.unwrap();
        assert!(printed.status.success(), "{printed:?}");
        sql(url, &String::from_utf8(printed.stdout).unwrap()).await;
    };
    let objects = match url.split_once(':').unwrap().0 {
        "postgres" => "SELECT 'object' FROM pg_depend WHERE refobjid = 'public'::regnamespace",
        "sqlite" => "SELECT name FROM sqlite_schema WHERE name <> 'sqlite_sequence'",
        _ => {
            "SELECT 'table' FROM information_schema.tables WHERE table_schema = DATABASE() \
              UNION ALL SELECT 'routine' FROM information_schema.routines WHERE routine_schema = DATABASE()"
        }
    };
    apply("--to 7").await;
    assert_eq!(sql(url, "SELECT 'seven' FROM outbox_meta WHERE schema_version = 7").await, ["seven"]);
    apply("--from 7 --to 8").await;
    shell.run("keylane migrate").await.has(0, "up to date");
    apply("--down").await;
    for tables in [
        "inbox",
        "lock",
        #[cfg(feature = "web")]
        "idempotency",
    ] {
        apply(&format!("--tables {tables} --to 1")).await;
        assert!(!sql(url, objects).await.is_empty());
        apply(&format!("--tables {tables} --down")).await;
    }
    assert_eq!(sql(url, objects).await, [""; 0]);
    shell.run("keylane migrate --print --to 99").await.has(1, "from 0 to 12");
}
