//! Migrations beside open transactions, and on a database that is still starting.

use std::{collections::BTreeSet, time::Duration};

use keylane::Outbox;
use sqlx::{MySql, PgPool, Postgres};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    time::{Instant, sleep, sleep_until},
};

use crate::{stage::Stage, stored::downgrade, target::SqlTarget, user::qualifier};

const BACKLOG: &str = "INSERT INTO {outbox}record (event_id, partition_no, record_key, handler, record_type, payload) \
                       SELECT unhex(md5(seq)), seq % 256, repeat(md5(seq), 6), 'mail', 't', '1' FROM seq_1_to_300000";

/// Opens a transaction during each index build, and keeps it until the build has waited this long for it.
async fn obstruct<T: SqlTarget>(stage: &Stage<T>, wait: Duration, builds: &mut BTreeSet<i64>) {
    let (mut conn, table) = (T::connection(&stage.pool).await, qualifier(&stage.tables) + "record");
    let in_state = |state| {
        format!(
            "SELECT CAST(query_id AS SIGNED) FROM information_schema.processlist \
             WHERE id <> connection_id() AND info LIKE '%{}%ADD KEY%' AND state LIKE '{state}%'",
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

async fn migrate_beside<T: SqlTarget>(stage: &Stage<T>, seconds: u64) -> (Result<(), String>, usize) {
    let (outbox, mut builds) = (stage.outbox([]).await, BTreeSet::new());
    let migrated = tokio::select! {
        migrated = outbox.migrate() => migrated.map_err(|error| error.to_string()),
        () = obstruct(stage, Duration::from_secs(seconds), &mut builds) => panic!("five index builds"),
    };
    (migrated, builds.len())
}

pub(crate) async fn index_builds_are_bounded<T: SqlTarget<Db = MySql>>(stage: &mut Stage<T>) {
    downgrade(stage, 7, BACKLOG).await;
    let (migrated, builds) = migrate_beside(stage, 60).await;
    let error = migrated.unwrap_err();
    assert!(builds <= 3 && error.contains("keylane doctor --max-transaction"), "{builds}: {error}");
    let (migrated, builds) = migrate_beside(stage, 3).await;
    assert!(migrated.is_ok() && builds <= 2, "{builds}: {migrated:?}");

    // A later step of migration 8 has met a lock.
    stage
        .execute("UPDATE {outbox}migration SET success = FALSE; UPDATE {outbox}meta SET schema_version = 7")
        .await;
    assert_eq!(migrate_beside(stage, 0).await, (Ok(()), 0));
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
