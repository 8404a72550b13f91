//! One mail for a series of comments.

include!("printed/digests.txt");

use std::sync::Mutex;

use keylane::{
    ScheduleError,
    database::ErrorClass,
    handlers,
    testing::{make_due, run_until_idle, scheduled},
};

use super::{pool_of, printed};
use crate::{stage::Stage, target::PostgresTarget};

/// Every call of the mail server, by user. Each test has its own users.
static CALLS: Mutex<Vec<(i64, Vec<String>)>> = Mutex::new(Vec::new());
/// The first mail to this user fails.
const UNLUCKY: i64 = 1;

async fn send_mail(user: i64, comments: Vec<String>) -> anyhow::Result<()> {
    CALLS.lock().unwrap().push((user, comments));
    anyhow::ensure!(user != UNLUCKY || mails_to(user).len() > 1, "the mail server is busy");
    Ok(())
}

fn mails_to(user: i64) -> Vec<String> {
    CALLS.lock().unwrap().iter().filter(|call| call.0 == user).map(|call| call.1.join(" ")).collect()
}

async fn open() -> (Stage<PostgresTarget>, Outbox<sqlx::Postgres>) {
    printed(include_str!("printed/digests.txt"));
    let stage = Stage::<PostgresTarget>::open().await.unwrap();
    let pool = pool_of(&stage).await;
    let table = "CREATE TABLE comments (id bigserial, recipient bigint, body text, mailed bool NOT NULL DEFAULT false)";
    sqlx::query(printed(table)).execute(&pool).await.unwrap();
    let builder = Outbox::builder(pool).config(stage.config.clone()).handlers(handlers![send_digest]);
    (stage, builder.build().await.unwrap())
}

async fn deliver(outbox: &Outbox<sqlx::Postgres>) {
    make_due(outbox).await.unwrap();
    assert_eq!(run_until_idle(outbox).await.unwrap().records, []);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn each_series_of_comments_gets_one_digest() {
    let (stage, outbox) = open().await;
    for (user, body) in [(UNLUCKY, "a"), (2, "other"), (UNLUCKY, "b"), (UNLUCKY, "c")] {
        comment(&outbox, user, body).await.unwrap();
    }
    assert_eq!(scheduled::<DigestDue>(&outbox).await.unwrap().len(), 2);
    deliver(&outbox).await;
    assert_eq!(mails_to(UNLUCKY), ["a b c", "a b c"], "the retry has lost no comment");

    // A dedup key would swallow this digest.
    comment(&outbox, UNLUCKY, "d").await.unwrap();
    deliver(&outbox).await;
    assert_eq!(mails_to(UNLUCKY)[2..], ["d"]);
    assert_eq!(mails_to(2), ["other"]);
    stage.erase().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn concurrent_comments_leave_two_events_and_send_one_mail() {
    let (stage, outbox) = open().await;
    let mut open = outbox.pool().begin().await.unwrap();
    outbox.schedule_after(&mut open, &DigestDue { user: 3 }, Duration::from_secs(600)).await.unwrap();
    comment(&outbox, 3, "a").await.unwrap();
    open.commit().await.unwrap();
    assert_eq!(scheduled::<DigestDue>(&outbox).await.unwrap().len(), 2);
    deliver(&outbox).await;
    assert_eq!(mails_to(3), ["a"]);
    stage.erase().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_conflict_above_read_committed_can_be_retried() {
    let (stage, outbox) = open().await;
    comment(&outbox, 4, "a").await.unwrap();
    let mut late = outbox.pool().begin_with("BEGIN ISOLATION LEVEL REPEATABLE READ").await.unwrap();
    sqlx::query("SELECT FROM comments").execute(&mut *late).await.unwrap();
    comment(&outbox, 4, "b").await.unwrap();
    let error = outbox.cancel_type::<DigestDue>(&mut late, "user-4").await.unwrap_err();
    assert!(matches!(&error, ScheduleError::Store(error) if error.class == ErrorClass::Retry), "{error}");
    assert!(error.to_string().contains("40001"), "{error}");
    late.rollback().await.unwrap();

    comment(&outbox, 4, "c").await.unwrap();
    deliver(&outbox).await;
    assert_eq!(mails_to(4), ["a b c"]);
    stage.erase().await;
}
