//! PostgreSQL's functions with the arguments, roles and sessions of other drivers.

use std::time::Duration;

use keylane::{Completed, admin::Rights, inner::Tables, partition::Partition};
use keylane_testkit::outbox::recorder::eventually;
use sqlx::{AssertSqlSafe, Row};

use crate::{
    from_sql::list_handlers,
    outbox::{Outbox, promptly},
    schema::made_by_hand,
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

pub(crate) async fn a_json_payload_may_have_an_escaped_nul(outbox: &Outbox<Pg>) {
    const PAYLOAD: &str = r#"["a\u0000b"]"#;
    list_handlers(outbox).await;
    for headers in ["", ", '{}'::json", ", '{}'::jsonb"] {
        outbox.execute(&format!("SELECT {{outbox}}schedule('t', 'k', '{PAYLOAD}'::json{headers})")).await;
    }
    let records = outbox.pending().await;
    assert_eq!(Vec::from_iter(records.iter().map(|record| &*record.payload)), [PAYLOAD.as_bytes(); 3]);
}

/// Calls every routine of this schema, which writes three records.
fn calls(schema: &str) -> String {
    let key = "k".repeat(40);
    format!(
        "SELECT {schema}.outbox_schedule('t', '{key}', '1'), {schema}.outbox_schedule('t', 'k', '1'::json), \
         {schema}.outbox_schedule_raw('t', 'k', '1', 'text/plain'), {schema}.outbox_partition_of('{key}')"
    )
}

fn count(schema: &str) -> String {
    format!("SELECT count(*) FROM {schema}.outbox_record")
}

/// Another outbox takes the old name, and the session has already called the routines.
pub(crate) async fn routines_follow_their_schema_when_it_is_renamed(outbox: &Outbox<Pg>) {
    list_handlers(outbox).await;
    let other = outbox.beside();
    let (old, new) = (outbox.tables.schema().unwrap(), other.tables.schema().unwrap());
    let mut conn = Pg::connection(&outbox.pool).await;
    Pg::execute(&mut conn, format!("SET search_path = {old}; {}", calls(old))).await.unwrap();
    Pg::execute(&mut conn, format!("ALTER SCHEMA {old} RENAME TO {new}")).await.unwrap();
    Pg::execute(&mut conn, calls(new)).await.unwrap();
    outbox.store.migrate().await.unwrap();
    list_handlers(outbox).await;
    Pg::execute(&mut conn, calls(new)).await.unwrap();
    assert_eq!((Pg::number(&mut conn, count(new)).await, Pg::number(&mut conn, count(old)).await), (9, 0));
    let is_kept = format!("SELECT (current_setting('search_path') = '{old}')::int::int8");
    assert_eq!(Pg::number(&mut conn, is_kept).await, 1);
    a_wake_up_from_sql_reaches_the_workers(&other).await;
}

/// The usual way to copy a schema: rename it, dump it, rename it back and restore.
pub(crate) async fn routines_follow_their_schema_through_a_dump(outbox: &Outbox<Pg>) {
    list_handlers(outbox).await;
    let other = outbox.beside();
    let (original, copy) = (outbox.tables.schema().unwrap(), other.tables.schema().unwrap());
    let script = format!(
        r#"psql -qc 'ALTER SCHEMA {original} RENAME TO {copy}' "$0" && dump=$("${{KEYLANE_TEST_PG_DUMP:-pg_dump}}" -n {copy} "$0") &&
           psql -qc 'ALTER SCHEMA {copy} RENAME TO {original}' "$0" && printf '%s\n' "$dump" | psql -qv ON_ERROR_STOP=1 "$0""#
    );
    let url = keylane_testkit::url("KEYLANE_TEST_POSTGRES_URL");
    let done = tokio::process::Command::new("sh").args(["-c", &script, &url]).output().await.unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    outbox.execute(&calls(copy)).await;
    assert_eq!((outbox.number(&count(copy)).await, outbox.number(&count(original)).await), (3, 0));
}

/// No schema is configured, and the tables are in the second schema of the path.
pub(crate) async fn an_upgrade_stays_in_the_schema_of_the_tables(outbox: &Outbox<Pg>) {
    let older = made_by_hand(outbox, 6).await;
    let schema = older.tables.schema().unwrap();
    let mut settings = outbox.settings(keylane::Completed::Delete);
    settings.tables = Tables::default();
    let mut conn = Pg::connection(&outbox.pool).await;
    for sql in [
        format!("CREATE SCHEMA {schema}_first; SET search_path = {schema}_first, {schema}"),
        outbox.store_with(settings).script(6),
        // This fails if anything was created in it.
        format!("DROP SCHEMA {schema}_first; INSERT INTO outbox_handler VALUES ('t', 'mail')"),
        calls(schema),
    ] {
        Pg::execute(&mut conn, sql).await.unwrap();
    }
    assert_eq!(Pg::number(&mut conn, count(schema)).await, 3);
}

/// The producer may call one function, and nothing else.
pub(crate) async fn an_upgrade_keeps_grants_and_a_security_definer(outbox: &Outbox<Pg>) {
    let older = made_by_hand(outbox, 6).await;
    let (app, function) =
        (older.tables.schema().unwrap(), "{outbox}schedule(text, text, jsonb, jsonb, uuid)");
    let prepare = format!(
        "INSERT INTO {{outbox}}handler VALUES ('t', 'mail'); CREATE ROLE {app}; GRANT USAGE ON SCHEMA {app} TO {app}; \
         REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA {app} FROM PUBLIC; \
         ALTER FUNCTION {function} SECURITY DEFINER; GRANT EXECUTE ON FUNCTION {function} TO {app}"
    );
    older.execute(&prepare).await;
    older.store.migrate().await.unwrap();
    let call = format!("SET ROLE {app}; SELECT {{outbox}}schedule('t', 'k', '1'); RESET ROLE");
    older.execute(&format!("{call}; DROP OWNED BY {app}; DROP ROLE {app}")).await;
    assert_eq!(older.pending().await.len(), 1);
}

/// The build waits for an open transaction. Producers commit meanwhile, and a second build does not join the wait.
pub(crate) async fn a_large_table_gets_the_key_index_without_blocking_producers(outbox: &Outbox<Pg>) {
    let older = made_by_hand(outbox, 7).await;
    let fill = "INSERT INTO {outbox}record (event_id, partition_no, record_key, handler, record_type, payload) \
                SELECT gen_random_uuid(), 0, n, 'h', 't', repeat('x', 1500)::bytea FROM generate_series(1, 8000) n";
    older.execute(fill).await;
    older.execute(&older.store.script(7)).await;
    let is_stale = async || {
        older.store.index_warnings().await.unwrap().iter().any(|it| it.problem.contains("record_pending"))
    };
    assert!(is_stale().await);
    let mut open = older.begin().await;
    Pg::execute(&mut open, older.sql("LOCK {outbox}record IN ROW EXCLUSIVE MODE")).await.unwrap();
    let staged = "SELECT count(to_regclass('{outbox}record_keyed'))";
    let (built, ()) = tokio::join!(older.store.build_indexes(), async {
        eventually("the build", async || (older.number(staged).await == 1).then_some(())).await;
        promptly(older.schedule_keys(&["order-1"])).await;
        let second = promptly(older.store_that(Completed::Delete).build_indexes()).await;
        assert!(second.unwrap_err().to_string().contains("is being built"));
        let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_progress_create_index \
                      WHERE relid = '{outbox}record'::regclass";
        older.execute(cancel).await;
    });
    built.unwrap_err();
    assert!(is_stale().await, "the build was interrupted");
    older.commit(open).await;
    // The snapshots of other tests can outlast a build's timeout.
    eventually("the index", async || {
        drop(older.store.build_indexes().await);
        (!is_stale().await).then_some(())
    })
    .await;
    assert_eq!(older.number(staged).await, 0);
}

pub(crate) async fn json_with_options_keeps_its_backslashes(outbox: &Outbox<Pg>) {
    const PAYLOAD: &str = r#"["C:\\new \"x\""]"#;
    list_handlers(outbox).await;
    for cast in ["", "::text", "::varchar", "::json", "::jsonb"].repeat(2) {
        outbox
            .execute(&format!(
                "SELECT {{outbox}}schedule_json('t', 'k', '{PAYLOAD}'{cast}, dedup_key => 'as{cast}')"
            ))
            .await;
    }
    outbox.execute("SELECT {outbox}schedule_json('t', 'k', '{}', delay => '1 hour')").await;
    let records = outbox.pending().await;
    assert_eq!(Vec::from_iter(records.iter().map(|record| &*record.payload)), [PAYLOAD.as_bytes(); 5]);
    assert_eq!(outbox.number("SELECT count(*) FROM {outbox}record WHERE status = 4").await, 1);
}
