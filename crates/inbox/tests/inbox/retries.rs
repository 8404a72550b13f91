//! Which errors a consumer may retry without counting an attempt.

use keylane_inbox::{ClaimError, Once, OnceError};
use sqlx::PgConnection;
use tokio::time::timeout;

use crate::{
    stage::Stage,
    target::{OnMariaDb, OnPostgres, PATIENCE},
};

/// Work that leaves its transaction idle until the server has ended the session.
async fn outlast(stage: &Stage<OnPostgres>, tx: &mut PgConnection) -> sqlx::Result<()> {
    let pid: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut *tx).await?;
    stage.affect(tx, "event").await?;
    sqlx::raw_sql("SET LOCAL idle_in_transaction_session_timeout = '200ms'").execute(tx).await?;
    let session = format!("pg_stat_activity WHERE pid = {pid}");
    timeout(PATIENCE, async { while stage.count(&session).await > 0 {} }).await.unwrap();
    Ok(())
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn work_that_outlasts_the_idle_timeout_has_failed() {
    let stage = Stage::<OnPostgres>::new().await.unwrap();
    let slow = async |tx: &mut PgConnection| outlast(&stage, tx).await;
    let error = stage.inbox.run("event", "group", slow).await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("25P03"), "{error}");
    assert_eq!(stage.messages("status = 'FAILED' AND error LIKE '%25P03%'").await, 1);

    let mut tx = stage.inbox.pool().begin().await.unwrap();
    let error = stage.inbox.once(&mut tx, "event", "group", slow).await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("25P03"), "{error}");
    drop(tx);

    let done = stage.inbox.run("event", "group", async |tx| stage.affect(tx, "event").await).await.unwrap();
    assert_eq!((done, stage.effects_of("event").await), (Once::Done(()), 1));
    stage.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_lost_connection_is_retryable() {
    let stage = Stage::<OnPostgres>::new().await.unwrap();
    let cut_off = stage.inbox.run("event", "group", async |tx| {
        let pid: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(tx).await?;
        stage.execute(&format!("SELECT pg_terminate_backend({pid}, 60000)")).await;
        Ok::<_, sqlx::Error>(())
    });
    let error = cut_off.await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
    assert_eq!(stage.messages("true").await, 0);
    stage.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_failed_commit_is_retryable_unless_the_work_is_the_cause() {
    let stage = Stage::<OnPostgres>::new().await.unwrap();
    stage
        .execute(
            "CREATE FUNCTION {}refuse() RETURNS trigger LANGUAGE plpgsql AS \
             $$ BEGIN RAISE 'refused' USING ERRCODE = NEW.event_id; END $$; \
             CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON {}effect INITIALLY DEFERRED \
             FOR EACH ROW EXECUTE FUNCTION {}refuse()",
        )
        .await;
    for (code, is_retryable, case) in [
        ("0A000", false, "a trigger's feature_not_supported"),
        ("P0001", false, "a trigger's default code"),
        ("25P04", false, "transaction_timeout"),
        ("53100", true, "a full disk"),
        ("53300", true, "a full server"),
        ("40001", true, "a serialization failure"),
        ("25006", true, "a former primary"),
    ] {
        let error =
            stage.inbox.run(code, "group", async |tx| stage.affect(tx, code).await).await.unwrap_err();
        assert!(matches!(error, OnceError::Commit(_)), "{case}: {error}");
        assert_eq!(error.is_retryable(), is_retryable, "{case}: {error}");
        let recorded = stage.messages(&format!("event_id = '{code}' AND status = 'FAILED'")).await;
        assert_eq!(recorded, i64::from(!is_retryable), "{case}");
    }
    stage.execute("DROP FUNCTION {}refuse CASCADE").await;
    stage.end().await;
}

/// PostgreSQL reports a stale cached query with the code of `feature_not_supported`, and a lock on the inbox's table can
/// outlast `transaction_timeout`.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_same_errors_before_the_work_are_retryable() {
    let stage = Stage::<OnPostgres>::new().await.unwrap();
    for code in ["0A000", "25P04"] {
        stage
            .execute(&format!(
                "CREATE FUNCTION {{}}refuse() RETURNS trigger LANGUAGE plpgsql AS \
                 $$ BEGIN RAISE SQLSTATE '{code}'; END $$; \
                 CREATE TRIGGER refuse BEFORE INSERT ON {{}}message EXECUTE FUNCTION {{}}refuse()"
            ))
            .await;
        let error =
            stage.inbox.run(code, "group", async |tx| stage.affect(tx, code).await).await.unwrap_err();
        assert!(error.is_retryable() && error.to_string().contains(code), "{error}");
        stage.execute("DROP FUNCTION {}refuse CASCADE").await;
    }
    stage.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_timeout_that_precedes_once_is_retryable() {
    let stage = Stage::<OnPostgres>::new().await.unwrap();
    let mut tx = stage.inbox.pool().begin().await.unwrap();
    outlast(&stage, &mut tx).await.unwrap();
    let work = async |tx: &mut PgConnection| stage.affect(tx, "event").await;
    let error = stage.inbox.once(&mut tx, "event", "group", work).await.unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains("25P03"), "{error}");
    drop(tx);
    stage.end().await;
}

/// The work of a claim runs outside any transaction.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_timeout_in_the_completion_of_a_claim_is_retryable() {
    let stage = Stage::<OnPostgres>::new().await.unwrap();
    stage
        .execute(
            "CREATE FUNCTION {}refuse() RETURNS trigger LANGUAGE plpgsql AS \
             $$ BEGIN RAISE SQLSTATE '25P04'; END $$; \
             CREATE TRIGGER refuse BEFORE UPDATE ON {}message FOR EACH ROW EXECUTE FUNCTION {}refuse()",
        )
        .await;
    let claim = stage.inbox.claim("event", "group").await.unwrap().unwrap();
    let Err(ClaimError::Inbox(error)) = claim.complete().await else { panic!("no error of the database") };
    assert!(error.is_retryable() && error.to_string().contains("finish"), "{error}");
    stage.execute("DROP FUNCTION {}refuse CASCADE").await;
    stage.end().await;
}

/// `ROLLBACK` leaves the session as a deadlock does.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn work_that_ignores_the_end_of_its_transaction_leaves_no_effect() {
    let stage = Stage::<OnMariaDb>::new().await.unwrap();
    let ignoring = stage.inbox.run("event", "group", async |tx| {
        sqlx::raw_sql("ROLLBACK").execute(&mut *tx).await?;
        stage.affect(tx, "event").await
    });
    assert!(matches!(ignoring.await, Err(OnceError::Ended)));
    assert_eq!(stage.effects_of("event").await, 0);

    stage.inbox.run("other", "group", async |tx| stage.affect(tx, "other").await).await.unwrap();
    let mut connections = Vec::new();
    for _ in 0..stage.inbox.pool().size() {
        let mut conn = stage.inbox.pool().acquire().await.unwrap();
        let autocommit =
            sqlx::query_scalar("SELECT CAST(@@autocommit AS SIGNED)").fetch_one(&mut *conn).await;
        assert_eq!(autocommit.ok(), Some(1_i64));
        connections.push(conn);
    }
    drop(connections);
    stage.end().await;
}
