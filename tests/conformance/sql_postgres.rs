//! PostgreSQL's functions with the arguments, roles and sessions of other drivers.

use std::time::Duration;

use keylane::{admin::Rights, inner::Tables, partition::Partition};
use sqlx::{AssertSqlSafe, Row};

use crate::{
    from_sql::list_handlers,
    outbox::Outbox,
    target::{PostgresTarget as Pg, SqlTarget},
};

pub(crate) async fn json_jsonb_and_untyped_arguments_mix(outbox: &Outbox<Pg>) {
    list_handlers(outbox).await;
    let mut calls = Vec::new();
    for text in ["", "::text", "::varchar"] {
        for json in ["", "::json", "::jsonb"] {
            for headers in ["", ", NULL", ", 'null'", ", 'null'::json", ", 'null'::jsonb, NULL"] {
                calls.push(format!(
                    "SELECT {{outbox}}schedule('t'{text}, 'key '{text}, '[1]'{json}{headers})"
                ));
            }
        }
    }
    outbox.execute(&calls.join("; ")).await;
    let records = outbox.pending().await;
    assert_eq!(records.len(), calls.len());
    for record in records {
        assert_eq!(record.payload, b"[1]");
        assert_eq!(record.delivery.key.as_str(), "key ");
        assert!(record.delivery.headers.is_empty());
    }
}

/// Drivers choose their encoding by the types that the server infers.
pub(crate) async fn untyped_parameters_are_inferred_as_jsonb(outbox: &Outbox<Pg>) {
    let sql = outbox.sql(
        "PREPARE untyped AS SELECT {outbox}schedule($1, $2, $3, $4, $5); \
         SELECT parameter_types::text FROM pg_prepared_statements WHERE name = 'untyped'",
    );
    let rows = sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(&outbox.pool).await.unwrap();
    assert_eq!(rows[0].get::<String, _>(0), "{text,text,jsonb,jsonb,uuid}");
}

/// The tables are found by `"$user"`, and PUBLIC may execute nothing. The rollback removes all of it.
pub(crate) async fn any_granted_role_schedules_whatever_its_session(outbox: &Outbox<Pg>) {
    let granted = outbox.beside();
    let owner = granted.tables.schema().unwrap();
    let mut settings = outbox.settings(keylane::Completed::Delete);
    settings.tables = Tables::default();
    let script = outbox.store_with(settings).script(0);
    let grants = granted.store.grants(Rights::Producer, &format!("{owner}_app"));
    let key = "k".repeat(40);
    let mut conn = Pg::connection(&outbox.pool).await;
    for sql in [
        format!("BEGIN; CREATE ROLE {owner}; CREATE ROLE {owner}_app; CREATE SCHEMA AUTHORIZATION {owner}"),
        format!("SET ROLE {owner}; ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC"),
        script,
        grants,
        "INSERT INTO outbox_handler (record_type, handler) VALUES ('t', 'mail')".to_owned(),
        format!("SET ROLE {owner}_app; SET search_path = ''; SET standard_conforming_strings = off"),
        "CREATE TEMP TABLE outbox_record (shadow int)".to_owned(),
        format!("SELECT {owner}.outbox_schedule('t', '{key}', '1'::json), {owner}.outbox_wake(); RESET ROLE"),
    ] {
        Pg::execute(&mut conn, sql).await.unwrap();
    }
    let stored = Pg::number(&mut conn, granted.sql("SELECT partition_no::int8 FROM {outbox}record")).await;
    assert_eq!(stored, i64::from(Partition::of(&key).number()));
    Pg::execute(&mut conn, "ROLLBACK".to_owned()).await.unwrap();
}

/// A session parses a function at its first call, so this needs a new one.
pub(crate) async fn the_hash_ignores_how_a_session_reads_backslashes(outbox: &Outbox<Pg>) {
    let key = "k".repeat(40);
    let mut conn = Pg::connection(&outbox.pool).await;
    Pg::execute(&mut conn, "SET standard_conforming_strings = off".to_owned()).await.unwrap();
    let found =
        Pg::number(&mut conn, outbox.sql(&format!("SELECT {{outbox}}partition_of('{key}')::int8"))).await;
    assert_eq!(found, i64::from(Partition::of(&key).number()));
}

pub(crate) async fn the_order_of_handlers_ignores_the_collation(outbox: &Outbox<Pg>) {
    outbox.execute(r#"ALTER TABLE {outbox}handler ALTER handler TYPE text COLLATE "en-x-icu""#).await;
    crate::from_sql::the_records_of_an_event_are_in_bytewise_order(outbox).await;
}

pub(crate) async fn a_wake_up_from_sql_reaches_the_workers(outbox: &Outbox<Pg>) {
    let notifier = outbox.store.notifier().unwrap();
    let mut listener = notifier.listen().await.unwrap();
    outbox.execute("SELECT {outbox}wake()").await;
    tokio::time::timeout(Duration::from_secs(30), listener.recv()).await.expect("a notification").unwrap();
}
