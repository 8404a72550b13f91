//! What the inbox does to the user's pool.

use std::time::Duration;

use keylane_inbox::{Inbox, Once, OnceError};
use keylane_sql::{Family, SqlDatabase};
use keylane_testkit::{NARROW_AND_WIDE, drop_after_polls};

use crate::{
    stage::Stage,
    target::{self, Connection, OnPostgres, Target, on_each},
};

on_each!(errors_return_their_connection, a_pool_of_one_is_enough);
on_each!(@ work_that_abandons_a_read_is_rolled_back: postgres = OnPostgres, mariadb = OnMariaDb, mysql = OnMySql);
on_each!(@ a_query_dropped_at_any_poll_leaves_the_pool_usable: postgres = OnPostgres, mariadb = OnMariaDb, mysql = OnMySql);

/// The same tables, through a pool of one connection.
fn narrow<T: Target>(stage: &Stage<T>) -> Inbox<T::Db> {
    let pool = stage.inbox.pool();
    let pool = pool.options().clone().max_connections(1).connect_lazy_with((*pool.connect_options()).clone());
    Inbox::builder(pool).table_prefix(&*stage.prefix).build().unwrap()
}

async fn errors_return_their_connection<T: Target>() {
    let Some(stage) = Stage::<T>::new().await else { return };
    let inbox = narrow(&stage);
    target::execute(inbox.pool(), "", "CREATE TEMPORARY TABLE same_session (id INT)").await.unwrap();
    let nothing = async |_: &mut Connection<T>| Ok::<_, String>(());
    inbox.run("event", "group", async |_| Err::<(), _>("declined")).await.unwrap_err();
    inbox.run("", "group", nothing).await.unwrap_err();
    let missing = Inbox::builder(inbox.pool().clone()).table_prefix("missing_").build().unwrap();
    missing.run("event", "group", nothing).await.unwrap_err();
    assert!(missing.claim("event", "group").await.is_err());
    missing.write_failure("event", "group", "error", Duration::ZERO).await.unwrap_err();
    missing.purge(Duration::ZERO).await.unwrap_err();
    missing.overview().await.unwrap_err();
    if T::Db::DIALECT.family != Family::MySql {
        stage.execute("CREATE TABLE {}tree (id INT PRIMARY KEY, up INT REFERENCES {}tree DEFERRABLE INITIALLY DEFERRED)").await;
        let orphan = format!("INSERT INTO {}tree VALUES (1, 2)", stage.prefix);
        let rejected = inbox.run("orphan", "group", async |tx| T::Db::script(tx, &orphan).await).await;
        assert!(matches!(rejected, Err(OnceError::Commit(_))), "{rejected:?}");
        let text = rejected.unwrap_err().to_string();
        assert!(text.starts_with("the commit was refused: "), "{text}");
        assert_eq!(stage.messages("event_id = 'orphan' AND status = 'FAILED'").await, 1);
        stage.execute("DROP TABLE {}tree").await;
    }
    target::execute(inbox.pool(), "", "SELECT * FROM same_session").await.unwrap();
    stage.end().await;
}

async fn work_that_abandons_a_read_is_rolled_back<T: Target>() {
    let Some(stage) = Stage::<T>::new().await else { return };
    let read = keylane_testkit::stalling_read(T::Db::DIALECT.family == Family::Postgres);
    let impatient = async |tx: &mut Connection<T>| {
        stage.affect(tx, "event").await.unwrap();
        drop(tokio::time::timeout(Duration::from_millis(500), T::Db::script(tx, &read)).await);
        Err::<(), _>("the report is too slow")
    };
    // Each attempt needs the lock of the one before.
    let attempts = async {
        assert!(matches!(stage.inbox.run("event", "group", impatient).await, Err(OnceError::Work(_))));
        let mut conn = stage.inbox.pool().acquire().await.unwrap().detach();
        let mut tx = sqlx::Connection::begin(&mut conn).await.unwrap();
        assert!(matches!(
            stage.inbox.once(&mut tx, "event", "group", impatient).await,
            Err(OnceError::Work(_))
        ));
        drop(tx);
        drop(conn);
        stage.inbox.run("event", "group", async |tx| stage.affect(tx, "event").await).await.unwrap()
    };
    let last = tokio::time::timeout(Duration::from_secs(45), attempts).await.expect("an attempt hangs");
    assert_eq!((last, stage.effects_of("event").await), (Once::Done(()), 1));
    stage.end().await;
}

async fn a_query_dropped_at_any_poll_leaves_the_pool_usable<T: Target>() {
    let Some(stage) = Stage::<T>::new().await else { return };
    let inbox = narrow(&stage);
    for (is_cached, is_cancelled) in [(false, false), (true, false), (false, true), (true, true)] {
        for query in NARROW_AND_WIDE {
            for polls in 1.. {
                let event = format!("{} {is_cached} {is_cancelled} {polls}", query.len());
                let query = format!("{query} /* {event} */");
                let (mut has_finished, cancel) = (false, tokio::sync::Notify::new());
                let first = inbox.run(&event, "group", async |tx| {
                    stage.affect(tx, &event).await.unwrap();
                    if is_cached {
                        T::Db::execute(tx, &query, Vec::new(), true).await.unwrap();
                    }
                    has_finished =
                        drop_after_polls(polls, T::Db::execute(tx, &query, Vec::new(), true)).await;
                    if is_cancelled {
                        cancel.notify_one();
                        std::future::pending::<()>().await;
                    }
                    Err::<(), _>("out of stock")
                });
                // The second attempt needs the lock and the connection of the first.
                let attempts = async {
                    tokio::select! {
                        failed = first => assert!(matches!(failed, Err(OnceError::Work(_)))),
                        () = cancel.notified() => {}
                    }
                    inbox.run(&event, "group", async |tx| stage.affect(tx, &event).await).await.unwrap()
                };
                let last = tokio::time::timeout(Duration::from_secs(45), attempts).await.expect(&query);
                assert_eq!((last, stage.effects_of(&event).await), (Once::Done(()), 1));
                if has_finished {
                    break;
                }
            }
        }
    }
    stage.end().await;
}

async fn a_pool_of_one_is_enough<T: Target>() {
    let Some(stage) = Stage::<T>::new().await else { return };
    let inbox = narrow(&stage).with_sources([("a", "/shop")]);
    let mut tx = inbox.pool().begin().await.unwrap();
    inbox.once(&mut tx, "a", "group", async |tx| stage.affect(tx, "a").await).await.unwrap();
    inbox.once_batch(&mut tx, &["a", "b"], "group", async |tx, _| stage.affect(tx, "b").await).await.unwrap();
    tx.commit().await.unwrap();
    inbox.run("c", "group", async |tx| stage.affect(tx, "c").await).await.unwrap();
    let work = async || stage.affect(&mut *inbox.pool().acquire().await?, "d").await;
    assert_eq!(inbox.process("d", "group", work).await.unwrap(), Once::Done(()));
    assert_eq!((stage.count("{}effect").await, stage.messages("status = 'SUCCESS'").await), (4, 4));
    stage.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn dropped_calls_open_no_sessions_beyond_the_pool() {
    let stage = Stage::<OnPostgres>::new().await.unwrap();
    let (inbox, mut tx) = (narrow(&stage), stage.inbox.pool().begin().await.unwrap());
    let nothing = async |_: &mut sqlx::PgConnection| Ok::<_, String>(());
    stage.inbox.once(&mut tx, "event", "group", nothing).await.unwrap();
    for _ in 0..5 {
        tokio::time::timeout(Duration::from_millis(300), inbox.run("event", "group", nothing))
            .await
            .unwrap_err();
    }
    let waiting =
        stage.count("pg_stat_activity WHERE application_name = '{}' AND wait_event_type = 'Lock'").await;
    assert!(waiting <= 1, "{waiting} sessions");
    tx.rollback().await.unwrap();
    assert_eq!(inbox.run("event", "group", nothing).await.unwrap(), Once::Done(()));
    stage.end().await;
}
