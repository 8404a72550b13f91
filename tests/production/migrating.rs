//! Migrations beside open transactions, and on a database that is still starting.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use keylane::{Outbox, ScheduleOptions, database::Database};
use sqlx::{MySql, PgPool, Postgres};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    time::{Instant, sleep, sleep_until},
};

use crate::{
    ledger::{Ledger, placed},
    recorder::{bounded, eventually},
    stage::Stage,
    stored::downgrade,
    target::SqlTarget,
    user::{User, qualifier},
};

const BACKLOG: &str = "INSERT INTO {outbox}record (event_id, partition_no, record_key, handler, record_type, payload) \
                       SELECT unhex(md5(seq)), seq % 256, repeat(md5(seq), 6), 'mail', 't', '1' FROM seq_1_to_300000";

/// Opens a transaction during each index build, and keeps it until the build has waited this long for it.
async fn obstruct<T: SqlTarget>(stage: &Stage<T>, name: &str, wait: Duration, builds: &mut BTreeSet<i64>) {
    let (mut conn, table) = (T::connection(&stage.pool).await, qualifier(&stage.tables) + name);
    let in_state = |state| {
        format!(
            "SELECT CAST(query_id AS SIGNED) FROM information_schema.processlist \
             WHERE id <> connection_id() AND info LIKE '%{}%ADD KEY%{name}_key%' AND state LIKE '{state}%'",
            stage.unique()
        )
    };
    while builds.len() < 5 {
        sleep(Duration::from_millis(10)).await;
        let Some(build) = T::numbers(&mut conn, in_state("altering")).await.unwrap().pop() else { continue };
        builds.insert(build);
        T::execute(&mut conn, format!("BEGIN; SELECT id FROM {table} LIMIT 1")).await.unwrap();
        while T::numbers(&mut conn, in_state("altering")).await.unwrap() == [build] {
            sleep(Duration::from_millis(10)).await;
        }
        let until = Instant::now() + wait;
        while Instant::now() < until && T::numbers(&mut conn, in_state("")).await.unwrap() == [build] {
            sleep(Duration::from_millis(10)).await;
        }
        T::execute(&mut conn, "COMMIT".to_owned()).await.unwrap();
    }
}

async fn migrate_beside<T: SqlTarget>(
    stage: &Stage<T>,
    table: &str,
    seconds: u64,
) -> (Result<(), String>, usize) {
    let (outbox, mut builds) = (stage.outbox([]).await, BTreeSet::new());
    let migrated = tokio::select! {
        migrated = outbox.migrate() => migrated.map_err(|error| error.to_string()),
        () = obstruct(stage, table, Duration::from_secs(seconds), &mut builds) => panic!("five index builds"),
    };
    (migrated, builds.len())
}

pub(crate) async fn index_builds_are_bounded<T: SqlTarget<Db = MySql>>(stage: &mut Stage<T>) {
    downgrade(stage, 7, BACKLOG).await;
    let (migrated, builds) = migrate_beside(stage, "record", 60).await;
    let error = migrated.unwrap_err();
    assert!(builds <= 3 && error.contains("keylane doctor --max-transaction"), "{builds}: {error}");
    assert_eq!(migrate_beside(stage, "record", 3).await, (Ok(()), 1));

    // A later step of migration 8 has met a lock.
    stage
        .execute("UPDATE {outbox}migration SET success = FALSE; UPDATE {outbox}meta SET schema_version = 7")
        .await;
    assert_eq!(migrate_beside(stage, "record", 0).await, (Ok(()), 0));
}

pub(crate) async fn a_reader_costs_no_second_build_of_the_archives_index<T: SqlTarget<Db = MySql>>(
    stage: &mut Stage<T>,
) {
    let archived = "INSERT INTO {outbox}archive (id, created_at, event_id, attempts, partition_no, record_key, handler, \
                    record_type, content_type, payload) SELECT seq, now(), unhex(md5(seq)), 0, seq % 256, \
                    repeat(md5(seq), 6), 'mail', 't', 't', '1' FROM seq_1_to_300000";
    downgrade(stage, 11, archived).await;
    assert_eq!(migrate_beside(stage, "archive", 3).await, (Ok(()), 1));
    assert_eq!(stage.outbox([]).await.admin().history("k", None, 1).await.unwrap().limitation, None);
}

pub(crate) async fn a_migration_waits_for_a_database_that_wakes_up<T: SqlTarget<Db = Postgres>>(
    stage: &mut Stage<T>,
) {
    stage.config.database.call_timeout = Duration::from_secs(4);
    let (listener, options) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), stage.pool.connect_options());
    let pool = PgPool::connect_lazy_with((*options).clone().port(listener.local_addr().unwrap().port()));
    let (awake_at, port) = (Instant::now() + Duration::from_secs(9), options.get_port());
    let proxy = tokio::spawn(async move {
        sleep_until(awake_at).await;
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    });
    let outbox = Outbox::builder(pool).config(stage.config.clone()).build().await.unwrap();
    outbox.migrate().await.unwrap();
    outbox.check().await.unwrap();
    proxy.abort();
}

/// Runs a migration from schema 8 while eight clients schedule two events per transaction. An event with a dedup key locks the
/// dedup table before the record table, so the clients with a plain event first lock them in the opposite order.
async fn beside_producers<T: SqlTarget>(
    stage: &mut Stage<T>,
    plain_first: usize,
    migrate: impl AsyncFnOnce(&Stage<T>),
) {
    downgrade(stage, 8, "INSERT INTO {outbox}handler (record_type, handler) VALUES ('t', 'mail')").await;
    let (is_migrated, commits) = (Cell::new(false), Cell::new(0));
    let produce = async |client: usize| {
        let mut conn = T::connection(&stage.pool).await;
        let [plain, keyed] = ["NULL", "gen_random_uuid()::text"].map(|key| {
            format!("SELECT {}schedule_json('t', 'k', '1', dedup_key => {key})", qualifier(&stage.tables))
        });
        let events = if client < plain_first { [plain, keyed] } else { [keyed, plain] };
        // The producer is then the first to notice a deadlock, and its victim.
        T::execute(&mut conn, "SET deadlock_timeout = '20ms'".to_owned()).await.unwrap();
        while !is_migrated.get() {
            T::execute(&mut conn, events.join("; SELECT pg_sleep(0.02); ")).await.unwrap();
            commits.set(commits.get() + 1);
        }
    };
    let migration = async {
        eventually("traffic", async || (commits.get() > 40).then_some(())).await;
        bounded("the migration", migrate(stage)).await;
        is_migrated.set(true);
    };
    tokio::join!(migration, futures::future::join_all((0..8).map(produce)));
    assert_eq!(
        stage.execute("DELETE FROM {outbox}record WHERE failing_since IS NULL").await,
        2 * commits.get()
    );
    assert_eq!(stage.execute("DELETE FROM {outbox}dedup WHERE shared_by IS NULL").await, commits.get());
}

pub(crate) async fn a_migration_finishes_beside_producers_of_either_order<T: SqlTarget>(
    stage: &mut Stage<T>,
) {
    for plain_first in [8, 4, 0] {
        beside_producers(stage, plain_first, async |stage| stage.outbox([]).await.migrate().await.unwrap())
            .await;
    }
    let released = include_str!("../../migrations/postgres/0009_owners_and_waits.sql")
        .replace("{outbox}", &format!("\"{}\".outbox_", stage.unique()))
        .replace("{index}", "outbox_");
    let has_checksum = format!("checksum = sha384(convert_to($text${released}$text$, 'UTF8'))");
    assert_eq!(stage.execute(&format!("DELETE FROM {{outbox}}migration WHERE {has_checksum}")).await, 1);
}

const AHEAD: &str = "ALTER TABLE outbox_record ADD COLUMN IF NOT EXISTS failing_since timestamptz;";

pub(crate) async fn the_documented_statement_lets_a_script_run_beside_producers<T: SqlTarget>(
    stage: &mut Stage<T>,
) {
    beside_producers(stage, 4, async |stage| {
        stage.execute(&AHEAD.replace("outbox_", "{outbox}")).await;
        stage.execute(&stage.store().script(8)).await;
    })
    .await;
    assert!(include_str!("../../docs/upgrades.md").contains(AHEAD));
}

pub(crate) async fn half_of_migration_9_is_completed<T: SqlTarget>(stage: &mut Stage<T>) {
    for damage in ["", "DELETE FROM {outbox}meta"] {
        downgrade(stage, 8, &(AHEAD.replace("outbox_", "{outbox}") + damage)).await;
        stage.outbox([]).await.migrate().await.unwrap();
        assert_eq!(
            stage.execute("INSERT INTO {outbox}dedup (dedup_key, shared_by) VALUES ('a', 2)").await,
            1
        );
    }
}

#[tokio::test]
async fn a_missing_sqlite_file_is_not_waited_for() {
    let file = std::env::temp_dir().join(uuid::Uuid::now_v7().to_string()).display().to_string();
    for url in [format!("sqlite://{file}.db"), format!("sqlite://{file}/shop.db?mode=rwc")] {
        let outbox = Outbox::builder(sqlx::SqlitePool::connect_lazy(&url).unwrap()).build().await.unwrap();
        let (log, _guard) = keylane_testkit::log::Log::begin();
        let error = outbox.migrate().await.unwrap_err().to_string();
        assert!(error.replace(r"\\", r"\").contains(&file) && error.contains("?mode=rwc"), "{error}");
        assert_eq!(log.lines_with("waiting"), [""; 0]);
    }
}

pub(crate) async fn a_start_on_current_tables_waits_for_no_transaction<T: User + SqlTarget>(
    stage: &mut Stage<T>,
) {
    let (ledger, reminder) = (Ledger::default(), placed("reminder", 1));
    let (outbox, running) = stage.run([ledger.keeper("books")]).await;
    let later = ScheduleOptions::new().after(Duration::from_secs(3_600)).dedup_key("once");
    outbox.transaction(async |tx| outbox.schedule_with(tx, &reminder, later).await).await.unwrap();
    let replica = stage.outbox([ledger.keeper("books")]).await;

    let mut open = T::begin(&stage.pool).await;
    outbox.schedule(&mut open, &placed("open", 1)).await.unwrap();
    assert_eq!(outbox.cancel_dedup_key(&mut open, "reminder", "once").await.unwrap(), 1);
    bounded("the migration", replica.migrate()).await.unwrap();
    // A join writes, and SQLite has one writer.
    if T::Db::NAME != "SQLite" {
        let joined = bounded("the start", replica.start()).await.unwrap();
        stage.schedule(&replica, &[placed("other", 1)]).await;
        ledger.until_done(1).await;
        joined.shutdown().await;
    }
    T::commit(open).await;
    running.shutdown().await;
}
