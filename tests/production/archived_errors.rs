//! Schema 12: the archive's last error, the indexes of a key's history, and workers on the schema before it.

use keylane::{
    Completed, Mode, Outbox, Registration,
    admin::{Admin, HistoryRecord},
};
use sqlx::{Postgres, Sqlite};

use crate::{
    ids::Succeeds,
    ledger::{Ledger, placed},
    recorder::{bounded, eventually},
    stage::{Stage, until_empty},
    stored::downgrade,
    target::SqlTarget,
    user::{User, qualifier},
};

const ROUTE: &str = "INSERT INTO {outbox}handler (record_type, handler) VALUES ('order.placed', 'mail')";
const ARCHIVE: &str = "INSERT INTO {outbox}archive (id, created_at, event_id, attempts, partition_no, record_key, handler, \
                       record_type, content_type, payload)";

async fn records(admin: &Admin, key: &str) -> Vec<HistoryRecord> {
    admin.history(key, None, 99).await.unwrap().events.into_iter().flat_map(|event| event.records).collect()
}

/// Delivers an event of each key, of which the first has failed before. Returns the archived errors of both.
async fn archive<T: SqlTarget + User>(
    stage: &Stage<T>,
    outbox: &Outbox<T::Db>,
    keys: [&str; 2],
) -> [Vec<Option<String>>; 2] {
    stage.schedule(outbox, &keys.map(|key| placed(key, 1))).await;
    stage
        .execute(&format!("UPDATE {{outbox}}record SET last_error = 'busy' WHERE record_key = '{}'", keys[0]))
        .await;
    let running = outbox.start().await.unwrap();
    until_empty(outbox).await;
    running.shutdown().await;
    let errors =
        async |key| records(&outbox.admin(), key).await.into_iter().map(|record| record.last_error).collect();
    [errors(keys[0]).await, errors(keys[1]).await]
}

/// Each is completed by another statement.
fn handlers<T: SqlTarget>() -> [Registration; 3] {
    let transactional = |id: &str| Registration::transactional::<T::Db, _>(id, Succeeds);
    [Ledger::default().keeper("mail"), transactional("books"), transactional("stock").shared_transaction(8)]
        .map(Registration::independent)
}

pub(crate) async fn every_kind_of_completion_archives_the_last_error<T: SqlTarget + User>(
    stage: &mut Stage<T>,
) {
    stage.config.retention.completed = Completed::Archive;
    for (mode, keys) in [(Mode::Partitioned, ["a", "b"]), (Mode::Claimed, ["c", "d"])] {
        stage.config.mode = mode;
        let handlers = handlers::<T>().into_iter().take(if mode == Mode::Claimed { 2 } else { 3 });
        let (count, outbox) = (handlers.len(), stage.outbox(handlers).await);
        stage.execute("DELETE FROM {outbox}handler").await;
        assert_eq!(
            archive(stage, &outbox, keys).await,
            [vec![Some("busy".to_owned()); count], vec![None; count]]
        );
    }
}

pub(crate) async fn workers_archive_on_schema_11_and_through_its_migration<T: SqlTarget + User>(
    stage: &mut Stage<T>,
) {
    downgrade(stage, 11, ROUTE).await;
    stage.config.retention.completed = Completed::Archive;
    let outbox = stage.outbox(handlers::<T>()).await;
    assert_eq!(archive(stage, &outbox, ["a", "b"]).await, [vec![None; 3], vec![None; 3]]);

    let running = outbox.start().await.unwrap();
    for _ in 0..2 {
        stage.schedule(&outbox, &[placed("a", 2)]).await;
        until_empty(&outbox).await;
        stage.outbox([]).await.migrate().await.unwrap();
    }
    running.shutdown().await;
    assert_eq!(records(&outbox.admin(), "a").await.len(), 9);
    assert_eq!(archive(stage, &outbox, ["c", "d"]).await[0], vec![Some("busy".to_owned()); 3]);
}

pub(crate) async fn a_history_without_its_indexes_states_its_limit<T: SqlTarget + User>(
    stage: &mut Stage<T>,
) {
    downgrade(stage, 11, ROUTE).await;
    stage.config.retention.completed = Completed::Archive;
    let outbox = stage.outbox([Ledger::default().keeper("mail")]).await;
    archive(stage, &outbox, ["old", "new"]).await;
    stage.execute("UPDATE {outbox}archive SET id = 200001 WHERE record_key = 'new'").await;
    let admin = outbox.admin();
    let old = admin.history("old", None, 9).await.unwrap();
    assert!(old.events.is_empty() && old.limitation.unwrap().contains("keylane migrate"));
    assert_eq!(records(&admin, "new").await.len(), 1);

    outbox.migrate_with_indexes().await.unwrap();
    let old = admin.history("old", None, 9).await.unwrap();
    assert_eq!((old.events.len(), old.limitation), (1, None));
}

async fn is_limited(admin: &Admin) -> bool {
    admin.history("k", None, 1).await.unwrap().limitation.is_some()
}

pub(crate) async fn a_large_archive_is_indexed_while_producers_and_workers_go_on<
    T: SqlTarget<Db = Postgres> + User,
>(
    stage: &mut Stage<T>,
) {
    let rows = "SELECT n, now(), gen_random_uuid(), 0, n % 256, n, 'mail', 't', 't', '1' FROM generate_series(1000, 210000) n";
    downgrade(stage, 11, &format!("{ARCHIVE} {rows}")).await;
    stage.config.retention.completed = Completed::Archive;
    let (outbox, running) = stage.run([Ledger::default().keeper("mail")]).await;
    // A concurrent build waits for older snapshots.
    let mut reader = T::connection(&stage.pool).await;
    T::execute(&mut reader, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1".to_owned()).await.unwrap();
    let (migrator, archive) = (stage.outbox([]).await, qualifier(&stage.tables) + "archive");
    let beside_the_build = async {
        let is_building = format!(
            "UPDATE {{outbox}}meta SET id = 1 FROM pg_index WHERE indrelid = '{archive}'::regclass AND NOT indisvalid"
        );
        eventually("the build", async || (stage.execute(&is_building).await == 1).then_some(())).await;
        bounded("a producer", stage.schedule(&outbox, &[placed("k", 1)])).await;
        until_empty(&outbox).await;
        assert!(is_limited(&outbox.admin()).await, "the index is not valid yet");
        T::execute(&mut reader, "COMMIT".to_owned()).await.unwrap();
    };
    tokio::join!(migrator.migrate_with_indexes(), beside_the_build).0.unwrap();
    running.shutdown().await;
    // The transactions of other tests can outlast a build's lock timeout, and then the next call resumes.
    let is_indexed = async || {
        migrator.migrate_with_indexes().await.unwrap();
        (!is_limited(&outbox.admin()).await).then_some(())
    };
    eventually("the index", is_indexed).await;
    // As an interrupted build leaves it.
    stage
        .execute("UPDATE pg_index SET indisvalid = false WHERE indexrelid = '{outbox}archive_key'::regclass")
        .await;
    assert!(is_limited(&outbox.admin()).await);
    eventually("its rebuild", is_indexed).await;
}

pub(crate) async fn a_large_archive_is_left_without_indexes_until_they_are_created<
    T: SqlTarget<Db = Sqlite>,
>(
    stage: &mut Stage<T>,
) {
    let rows = "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n <= 200000) \
                SELECT n, 0, randomblob(16), 0, n % 256, 'other', 'mail', 't', 't', x'31' FROM numbers";
    downgrade(stage, 11, &format!("{ARCHIVE} {rows}")).await;
    let outbox = stage.outbox([]).await;
    outbox.migrate().await.unwrap();
    assert_eq!(stage.execute("UPDATE {outbox}archive SET last_error = 'busy' WHERE id = 1").await, 1);
    assert!(is_limited(&outbox.admin()).await);
    for statement in stage.store().script(11).lines().filter(|line| line.starts_with("CREATE INDEX")) {
        stage.execute(statement).await;
    }
    assert!(!is_limited(&outbox.admin()).await);
}
