//! Finding a locked row: what `explain` says, and whom the runbook's queries name.

use std::time::Duration;

use keylane_testkit::outbox::recorder::eventually;
use serde_json::Value;
use sqlx::{AssertSqlSafe, Connection, MySqlConnection, PgConnection, Row, raw_sql};

use crate::{
    keylane::{File, on_mariadb, on_mysql, on_postgres},
    scene::{Shell, deliver, sql},
};

fn runbook_query(database: &str) -> AssertSqlSafe<String> {
    let (_, section) = include_str!("../../../../docs/runbook.md").split_once("## Locked rows").unwrap();
    let (_, block) = section.split_once(&format!("-- {database}")).unwrap();
    let (_, query) = block.split_once('\n').unwrap();
    AssertSqlSafe(query.split_once(';').unwrap().0.to_owned())
}

#[tokio::test]
async fn explain_names_the_locked_rows_of_a_worker() {
    let file = File::new("explain-lock");
    let (url, shell) = (&file.url(), Shell::new(&file.url()));
    deliver(url, "outbox_", &[("a", "no")]).await;
    let queued = "UPDATE outbox_record SET status = 0; DELETE FROM outbox_lane; \
                  UPDATE outbox_partition SET owner = (SELECT instance_id FROM outbox_instance)";
    sql(url, queued).await;
    for (cause, expected, unexpected) in [
        ("locked_rows", "worker api-2 has waited for locked rows since 20", "Nothing blocks it"),
        ("login", "Nothing blocks it", "locked rows"),
    ] {
        let report =
            format!(r#"{{"stale_after_ms":900000,"troubles":[{{"cause":"{cause}","last_error":"no"}}]}}"#);
        sql(
            url,
            &format!("UPDATE outbox_instance SET name = 'api-2', state = 'ACTIVE', report = '{report}'"),
        )
        .await;
        let said = shell.run("keylane explain a --json").await;
        said.has(0, expected).lacks(unexpected);
        assert_eq!(serde_json::from_str::<Value>(&said.out).unwrap()["reason"], "queued");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_runbook_finds_writers_and_omits_a_dump_on_postgres() {
    on_postgres("runbook_locks", async |url| {
        deliver(url, "outbox_", &[("a", "no")]).await;
        sql(url, "CREATE SCHEMA shop; ALTER TABLE outbox_record SET SCHEMA shop").await;
        let begin = async |statement: &str| {
            let mut conn = PgConnection::connect(url).await.unwrap();
            let pid: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut conn).await.unwrap();
            raw_sql(AssertSqlSafe(format!("BEGIN; {statement}"))).execute(&mut conn).await.unwrap();
            (conn, pid)
        };
        let mut operator = PgConnection::connect(url).await.unwrap();
        let _dump = begin("LOCK shop.outbox_record, outbox_lane IN ACCESS SHARE MODE").await;
        for statement in [
            "UPDATE shop.outbox_record SET attempts = 2",
            "SELECT * FROM outbox_lane FOR UPDATE",
            "CREATE INDEX ON shop.outbox_record (attempts)",
        ] {
            let (mut conn, pid) = begin(statement).await;
            let rows = raw_sql(runbook_query("PostgreSQL")).fetch_all(&mut operator).await.unwrap();
            assert_eq!(Vec::from_iter(rows.iter().map(|row| row.get::<i32, _>(0))), [pid], "{statement}");
            raw_sql("ROLLBACK").execute(&mut conn).await.unwrap();
        }
    })
    .await;
}

/// The open transactions of a dump and of a writer, with their connection ids.
async fn dump_and_writer(url: &str) -> [(MySqlConnection, u64); 2] {
    deliver(url, "outbox_", &[("a", "no")]).await;
    let begin = async |statement: &str| {
        let mut conn = MySqlConnection::connect(url).await.unwrap();
        let id = raw_sql("SELECT CONNECTION_ID()").fetch_one(&mut conn).await.unwrap();
        let begin = format!("START TRANSACTION WITH CONSISTENT SNAPSHOT; {statement}");
        raw_sql(AssertSqlSafe(begin)).execute(&mut conn).await.unwrap();
        (conn, id.get_unchecked::<u64, _>(0))
    };
    [
        begin("SELECT * FROM outbox_record").await,
        begin("UPDATE outbox_record SET attempts = 2 WHERE id = 1").await,
    ]
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_runbook_finds_writers_and_omits_a_dump_on_mariadb() {
    on_mariadb("runbook_locks", async |url| {
        let [(_dump, reader), (_client, writer)] = dump_and_writer(url).await;
        let mut operator = MySqlConnection::connect(url).await.unwrap();
        let listed = eventually("the writer to be listed", async || {
            // InnoDB refreshes its list only if nobody has read it for 100 ms.
            tokio::time::sleep(Duration::from_millis(150)).await;
            let rows = raw_sql(runbook_query("MariaDB")).fetch_all(&mut operator).await.unwrap();
            let ids = Vec::from_iter(rows.iter().map(|row| row.get_unchecked::<u64, _>(0)));
            ids.contains(&writer).then_some(ids)
        });
        assert!(!listed.await.contains(&reader));
    })
    .await;
}

/// MySQL's tables of sessions and transactions cannot be read while any statement has binary data or an emoji.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_runbook_tells_writers_from_a_dump_on_mysql_beside_any_statement() {
    on_mysql("runbook_locks", async |url| {
        let [(_dump, reader), (mut client, writer)] = dump_and_writer(url).await;
        let mut operator = MySqlConnection::connect(url).await.unwrap();
        raw_sql("DO GET_LOCK(DATABASE(), 0)").execute(&mut operator).await.unwrap();
        let blocked = raw_sql("DO '\u{1F680}', GET_LOCK(DATABASE(), 300)").execute(&mut client);
        let (blocked, ()) = tokio::join!(blocked, async move {
            let (of_writer, of_reader) = eventually("the writer's statement to be in flight", async || {
                let row = raw_sql(runbook_query("MySQL")).fetch_one(&mut operator).await.unwrap();
                let status: String = row.get("Status");
                let entry = |id| {
                    let thread = format!("thread id {id},");
                    status.split("\n---TRANSACTION ").skip(1).find(|entry| entry.contains(&thread))
                };
                let of_writer = entry(writer).filter(|entry| entry.contains("GET_LOCK"))?;
                Some((of_writer.to_owned(), entry(reader).map(str::to_owned)))
            })
            .await;
            assert!(of_writer.contains("ACTIVE") && of_writer.contains(" 1 row lock(s)"), "{of_writer}");
            assert!(of_reader.is_none_or(|entry| entry.contains(" 0 row lock(s)")));
        });
        blocked.unwrap();
    })
    .await;
}
