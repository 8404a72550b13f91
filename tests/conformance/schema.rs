//! Migrations, and schemas that do not fit the build.

use keylane::{
    Completed, SchemaError,
    inner::{Change, History},
};
use keylane_testkit::log::Log;

use crate::{
    outbox::Outbox,
    target::{SqlTarget, SqliteTarget, Target},
};

/// The tables that every database has.
const TABLES: [&str; 13] = [
    "meta",
    "record",
    "archive",
    "dead_letter",
    "lane",
    "instance",
    "fence",
    "partition",
    "handler",
    "dedup",
    "start",
    "periodic",
    "rate",
];

pub(crate) async fn a_migrated_schema_fits<T: Target>(outbox: &Outbox<T>) {
    outbox.store.check().await.unwrap();
}

pub(crate) async fn migrating_again_changes_nothing<T: Target>(outbox: &Outbox<T>) {
    let id = outbox.schedule_keys(&["order-1"]).await[0];
    for _ in 0..2 {
        outbox.store.migrate().await.unwrap();
        outbox.store_that(Completed::Keep).migrate().await.unwrap();
    }
    outbox.store.check().await.unwrap();
    assert_eq!(outbox.pending_ids("order-1").await, [id]);
}

pub(crate) async fn four_may_migrate_at_once<T: Target>(outbox: &Outbox<T>) {
    let fresh = outbox.beside();
    let stores = [0; 4].map(|_| fresh.store_that(Completed::Delete));
    let done =
        tokio::join!(stores[0].migrate(), stores[1].migrate(), stores[2].migrate(), stores[3].migrate());
    for done in [done.0, done.1, done.2, done.3] {
        done.unwrap();
    }
    fresh.store.check().await.unwrap();
    fresh.schedule_keys(&["order-1"]).await;
}

pub(crate) async fn a_missing_schema_is_named<T: SqlTarget>(outbox: &Outbox<T>) {
    let refused = outbox.beside().store.check().await.unwrap_err();
    assert!(matches!(refused, SchemaError::Missing), "{refused:?}");
    assert!(refused.to_string().contains("migrate"), "{refused}");
}

/// SQLite reports an unknown name with another code if the schema changes twice while it prepares the statement.
pub(crate) async fn what_is_missing_is_named_during_another_migration(outbox: &Outbox<SqliteTarget>) {
    let fresh = outbox.beside();
    outbox.execute("ALTER TABLE {outbox}instance RENAME COLUMN name TO renamed").await;
    let mut other = outbox.pool.acquire().await.unwrap();
    // Fewer changes than the 50 after which SQLite gives up on a valid statement.
    let changes = "CREATE TABLE other (id INTEGER); DROP TABLE other;".repeat(20);
    SqliteTarget::execute(&mut other, "PRAGMA synchronous = OFF".to_owned()).await.unwrap();
    for _ in 0..20 {
        let (changed, table, column) = tokio::join!(
            SqliteTarget::execute(&mut other, changes.clone()),
            fresh.store.check(),
            outbox.store.check()
        );
        changed.unwrap();
        assert!(matches!(table, Err(SchemaError::Missing)), "{table:?}");
        assert!(matches!(column, Err(SchemaError::Differs { .. })), "{column:?}");
    }
}

pub(crate) async fn a_newer_schema_is_refused<T: SqlTarget>(outbox: &Outbox<T>) {
    outbox.execute("UPDATE {outbox}meta SET schema_version = 99").await;
    let refused = outbox.store.check().await.unwrap_err();
    assert!(matches!(refused, SchemaError::Newer { found: 99, .. }), "{refused:?}");
}

pub(crate) async fn an_older_schema_is_refused<T: SqlTarget>(outbox: &Outbox<T>) {
    outbox.execute("UPDATE {outbox}meta SET schema_version = 1").await;
    let refused = outbox.store.check().await.unwrap_err();
    assert!(matches!(refused, SchemaError::Older { found: 1, .. }), "{refused:?}");
}

pub(crate) async fn another_hash_is_refused<T: SqlTarget>(outbox: &Outbox<T>) {
    outbox.execute("UPDATE {outbox}meta SET partition_hash = 'murmur3'").await;
    match outbox.store.check().await.unwrap_err() {
        SchemaError::Hash { found, expected } => {
            assert!(found.contains("murmur3") && expected.contains("xxh3_64"), "{found}, {expected}");
        }
        other => panic!("{other:?}"),
    }
}

pub(crate) async fn another_count_of_partitions_is_refused<T: SqlTarget>(outbox: &Outbox<T>) {
    outbox.execute("UPDATE {outbox}meta SET partition_count = 64").await;
    let refused = outbox.store.check().await.unwrap_err();
    assert!(matches!(refused, SchemaError::Hash { .. }), "{refused:?}");
}

pub(crate) async fn missing_partition_rows_are_refused<T: SqlTarget>(outbox: &Outbox<T>) {
    outbox.execute("DELETE FROM {outbox}partition WHERE partition_no IN (3, 4)").await;
    let refused = outbox.store.check().await.unwrap_err();
    assert!(matches!(refused, SchemaError::Partitions { found: 254 }), "{refused:?}");
}

pub(crate) async fn a_check_tells_a_lost_table_from_a_good_schema<T: SqlTarget>(outbox: &Outbox<T>) {
    outbox.execute("DROP TABLE {outbox}partition").await;
    assert!(outbox.store.check().await.is_err());
}

pub(crate) async fn the_script_names_every_table<T: SqlTarget>(outbox: &Outbox<T>) {
    let script = outbox.store.script(0).replace('"', "");
    for table in TABLES {
        let name = outbox.sql(&format!("{{outbox}}{table}"));
        assert!(script.contains(&name), "{name} is not in the script");
    }
    assert!(!script.contains('{') || !script.contains("{outbox}"), "a token is left");
    assert!(!script.contains("{index}"), "a token is left");
}

pub(crate) async fn a_schema_made_from_the_script_fits<T: SqlTarget>(outbox: &Outbox<T>) {
    let fresh = outbox.beside();
    if let Some(schema) = fresh.tables.schema() {
        outbox.execute(&format!("CREATE SCHEMA {schema}")).await;
    }
    // The script as a DBA runs it, without the history of migrations.
    fresh.execute(&without_delimiters(&fresh.store.script(0))).await;
    fresh.store.check().await.unwrap();
    fresh.store.migrate().await.unwrap();
    fresh.schedule_keys(&["order-1"]).await;
    assert_eq!(fresh.pending().await.len(), 1);
}

/// Does what the mysql client does with the delimiters of a script.
fn without_delimiters(script: &str) -> String {
    script.replace("\nDELIMITER //", "").replace("\nEND//", "\nEND;").replace("\nDELIMITER ;", "")
}

/// Tables made by a DBA with the script of this version, beside those of the case.
pub(crate) async fn made_by_hand<T: SqlTarget>(outbox: &Outbox<T>, version: i64) -> Outbox<T> {
    let by_hand = outbox.beside();
    if let Some(schema) = by_hand.tables.schema() {
        outbox.execute(&format!("CREATE SCHEMA {schema}")).await;
    }
    let (whole, next) = (by_hand.store.script(0), format!("-- {:04}_", version + 1));
    by_hand.execute(&without_delimiters(whole.split(&next).next().unwrap())).await;
    by_hand
}

pub(crate) async fn older_tables_of_a_dba_are_brought_up<T: SqlTarget>(outbox: &Outbox<T>) {
    let by_hand = made_by_hand(outbox, 2).await;
    let refused = by_hand.store.check().await.unwrap_err();
    assert!(matches!(refused, SchemaError::Older { found: 2, .. }), "{refused:?}");
    for _ in 0..2 {
        by_hand.store.migrate().await.unwrap();
        by_hand.store.check().await.unwrap();
    }
    // A retry would hide a migration that fails at first. sqlx records a duration only for one that did not.
    assert_eq!(by_hand.number("SELECT count(*) FROM {outbox}migration WHERE execution_time < 0").await, 0);
    by_hand.schedule_keys(&["order-1"]).await;
}

pub(crate) async fn a_dba_brings_tables_up_by_the_script_from_their_version<T: SqlTarget>(
    outbox: &Outbox<T>,
) {
    let by_hand = made_by_hand(outbox, 2).await;
    by_hand.execute(&without_delimiters(&by_hand.store.script(2))).await;
    by_hand.store.check().await.unwrap();
    by_hand.store.migrate().await.unwrap();
    assert_eq!(by_hand.store.script(12), "");
}

pub(crate) async fn tables_without_a_version_are_taken_over<T: SqlTarget>(outbox: &Outbox<T>) {
    for version in 7..=11 {
        let own = Outbox::<T>::open().await.unwrap();
        let by_hand = made_by_hand(&own, version).await;
        by_hand.execute("DELETE FROM {outbox}meta").await;
        by_hand.store.migrate().await.unwrap();
        assert_eq!(by_hand.number("SELECT schema_version FROM {outbox}meta").await, 12, "from {version}");
        // Only this shows that the routines of 10 were not skipped.
        assert_eq!(by_hand.number("SELECT count(*) FROM {outbox}migration WHERE version = 10").await, 1);
        drop(by_hand);
        own.erase().await;
    }
    let by_hand = made_by_hand(outbox, 6).await;
    by_hand.execute("DELETE FROM {outbox}meta").await;
    let refused = by_hand.store.check().await.unwrap_err();
    assert!(matches!(refused, SchemaError::Missing), "{refused:?}");
    by_hand.store.migrate().await.unwrap();
    by_hand.store.check().await.unwrap();
    // The tables were of version 6, so they must get the routines of 7 and not only its number.
    assert_eq!(by_hand.number("SELECT count(*) FROM {outbox}migration WHERE version = 7").await, 1);
    assert_eq!(by_hand.number("SELECT schema_version FROM {outbox}meta").await, 12);
    // Now they have the columns of 9 and 12, which cannot be added twice.
    for damage in ["DELETE FROM {outbox}meta", "DELETE FROM {outbox}meta; DROP TABLE {outbox}migration"] {
        by_hand.execute(damage).await;
        by_hand.store.migrate().await.unwrap();
        assert_eq!(by_hand.number("SELECT schema_version FROM {outbox}meta").await, 12);
    }
}

pub(crate) async fn tables_that_differ_are_refused_with_what_they_lack<T: SqlTarget>(outbox: &Outbox<T>) {
    let by_hand = made_by_hand(outbox, 12).await;
    by_hand.execute("ALTER TABLE {outbox}partition RENAME COLUMN crashes TO crushes").await;
    for refused in [by_hand.store.check().await, by_hand.store.migrate().await] {
        let refused = refused.unwrap_err();
        assert!(matches!(refused, SchemaError::Differs { expected: 12, .. }), "{refused:?}");
        assert!(refused.to_string().contains("crashes"), "{refused}");
    }
}

pub(crate) async fn a_migration_that_cannot_succeed_fails_at_once<T: SqlTarget>(outbox: &Outbox<T>) {
    let by_hand = made_by_hand(outbox, 2).await;
    by_hand.execute("DROP TABLE {outbox}lane").await;
    // Each retry logs its cause.
    let (log, _guard) = Log::begin_at(tracing::Level::DEBUG);
    let refused = by_hand.store.migrate().await.unwrap_err();
    let SchemaError::Store(cause) = &refused else { panic!("{refused:?}") };
    assert_eq!(log.lines_with(&cause.to_string()), [""; 0], "tried again though nothing could change");
}

/// A build that is one version older than the tables.
pub(crate) async fn a_schema_one_version_ahead_is_accepted<T: SqlTarget>(outbox: &Outbox<T>) {
    let mut worker = outbox.join().await;
    outbox.execute("ALTER TABLE {outbox}record ADD COLUMN more INT").await;
    outbox.execute("UPDATE {outbox}meta SET schema_version = 13").await;
    outbox.store.check().await.unwrap();
    outbox.store.migrate().await.unwrap();
    let id = outbox.schedule_keys(&["order-1"]).await[0];
    worker.settle([(id, 0, Change::Complete)]).await;
    assert!(outbox.pending().await.is_empty());
    assert_eq!(outbox.number("SELECT schema_version FROM {outbox}meta").await, 13);
}

pub(crate) async fn fallbacks_are_marked<T: SqlTarget>(outbox: &Outbox<T>) {
    let mut worker = outbox.join().await.over(outbox.store_that(Completed::Archive));
    let fallback = Change::CompleteUndelivered {
        how: keylane::inner::Undelivered::Fallback,
        error: None,
        resume: false,
    };
    let ids = outbox.schedule_keys(&["a", "b"]).await;
    worker.settle([(ids[0], 0, Change::Complete), (ids[1], 0, fallback)]).await;
    let history = outbox.store.history(History::Archive, 0, 2).await.unwrap();
    assert_eq!(Vec::from_iter(history.iter().map(|row| row.by_fallback)), [false, true]);
}
