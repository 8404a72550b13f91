//! Migrations on PostgreSQL beside autovacuum, a DBA's index build and an old snapshot.

use std::time::Duration;

use keylane::Outbox;
use keylane_testkit::outbox::recorder::{bounded, eventually};
use sqlx::{Connection, PgConnection, PgPool, raw_sql};

use crate::{
    keylane::on_postgres,
    scene::{Shell, sql},
};

const INDEX: &str = "SELECT indexrelid || ' ' || indisvalid FROM pg_index WHERE indexrelid = to_regclass('outbox_archive_key')";

/// An archive that is too large for migration 12 to index it.
async fn create_archive(shell: &Shell, url: &str) {
    sql(url, &shell.run("keylane migrate --print --to 11").await.out).await;
    let rows = "INSERT INTO outbox_archive (id, created_at, event_id, attempts, partition_no, record_key, handler, record_type, \
                content_type, payload) SELECT n, now(), gen_random_uuid(), 0, n % 256, n, 'mail', 't', 't', \
                repeat('x', 1500)::bytea FROM generate_series(1, 8000) n";
    sql(url, rows).await;
}

async fn start_replica(url: &str) {
    let pool = PgPool::connect(url).await.unwrap();
    let outbox = Outbox::builder(pool.clone()).build().await.unwrap();
    bounded("the migration", outbox.migrate()).await.unwrap();
    pool.close().await;
}

async fn open_snapshot(url: &str) -> PgConnection {
    let mut reader = PgConnection::connect(url).await.unwrap();
    raw_sql("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").execute(&mut reader).await.unwrap();
    reader
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_migration_outlasts_autovacuum() {
    on_postgres("busy_autovacuum", async |url| {
        let shell = Shell::new(url);
        create_archive(&shell, url).await;
        // With these costs it takes minutes, like that of a large table.
        let slow = "ALTER TABLE outbox_archive SET (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1); \
                    DELETE FROM outbox_archive WHERE id % 2 = 0";
        sql(url, slow).await;
        let is_working = "SELECT pid::text FROM pg_stat_progress_vacuum \
                          WHERE datname = current_database() AND relid = 'outbox_archive'::regclass";
        let began = async {
            while sql(url, is_working).await.is_empty() {
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(240), began).await.expect("autovacuum");
        start_replica(url).await;
        assert_eq!(sql(url, "SELECT schema_version FROM outbox_meta").await, ["12"]);
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_build_in_progress_is_left_alone() {
    on_postgres("busy_build", async |url| {
        let shell = Shell::new(url);
        create_archive(&shell, url).await;
        sql(url, &shell.run("keylane migrate --print --from 11").await.out).await;
        let reader = open_snapshot(url).await;
        let build = "CREATE INDEX CONCURRENTLY outbox_archive_key ON outbox_archive (partition_no, id, hashtext(record_key))";
        let beside = async {
            let building = eventually("the build", async || sql(url, INDEX).await.pop()).await;
            let began = tokio::time::Instant::now();
            start_replica(url).await;
            shell.run("keylane migrate").await.has(0, "is being built").lacks("up to date");
            assert!(began.elapsed() < Duration::from_secs(20), "neither has waited for a lock");
            reader.close().await.unwrap();
            building
        };
        let (_, building) = tokio::join!(sql(url, build), beside);
        shell.run("keylane migrate").await.has(0, "up to date");
        assert_eq!(sql(url, INDEX).await, [building.replace("false", "true")]);
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_migration_waits_for_a_build_on_its_table() {
    on_postgres("busy_upgrade", async |url| {
        create_archive(&Shell::new(url), url).await;
        let reader = open_snapshot(url).await;
        let beside = async {
            let is_building = "SELECT relname::text FROM pg_class WHERE relname = 'by_type'";
            eventually("the build", async || sql(url, is_building).await.pop()).await;
            let end_snapshot = async {
                // Beyond `deadlock_timeout`, when each waiter looks for a cycle.
                tokio::time::sleep(Duration::from_secs(3)).await;
                reader.close().await.unwrap();
            };
            tokio::join!(start_replica(url), end_snapshot);
        };
        tokio::join!(sql(url, "CREATE INDEX CONCURRENTLY by_type ON outbox_archive (record_type)"), beside);
        assert_eq!(sql(url, "SELECT schema_version FROM outbox_meta").await, ["12"]);
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn only_the_command_builds_concurrently_and_doctor_names_what_is_left() {
    on_postgres("busy_snapshot", async |url| {
        let shell = Shell::new(url);
        create_archive(&shell, url).await;
        let reader = open_snapshot(url).await;
        let (log, guard) = keylane_testkit::log::Log::begin();
        start_replica(url).await;
        drop(guard);
        assert_eq!(sql(url, INDEX).await, [""; 0]);
        assert!(log.lines_with("outbox_archive_key").concat().contains("keylane migrate"));
        reader.close().await.unwrap();
        for _ in ["missing", "invalid"] {
            assert!(shell.run("keylane doctor").await.out.contains("outbox_archive_key"));
            shell.run("keylane migrate").await.has(0, "up to date");
            shell.run("keylane doctor").await.lacks("outbox_archive_key");
            sql(
                url,
                "UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'outbox_archive_key'::regclass",
            )
            .await;
        }
    })
    .await;
}
