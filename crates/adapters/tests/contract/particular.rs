//! What is particular to one client.

use std::time::Duration;

use diesel::{
    Connection, PgConnection,
    r2d2::{ConnectionManager, Pool},
};
use keylane::{Outbox, ScheduleError, database::ErrorClass, sqlx::Postgres};
use keylane_testkit::outbox::target::PostgresTarget;

use crate::{
    clients,
    rig::{Note, Rig, Server, note},
};

fn schedule_blocking(outbox: &Outbox<Postgres>, note: &Note) {
    use keylane_adapters::diesel::OutboxExt;
    let manager = ConnectionManager::<PgConnection>::new(PostgresTarget::url(""));
    let mut conn = Pool::builder().max_size(1).build(manager).unwrap().get().unwrap();
    conn.transaction(|conn| anyhow::Ok(outbox.on(conn).schedule(note)?)).unwrap();
}

/// Each call reads the list of handlers while the only thread of the runtime is blocked.
#[tokio::test]
async fn blocking_diesel_needs_no_runtime_and_waits_for_none() {
    let mut rig = Rig::<PostgresTarget>::open(clients::tokio_postgres).await.unwrap();
    let mut config = rig.stage.config.clone();
    config.schedule.route_refresh = Duration::from_millis(1);
    let outbox = rig.stage.builder().await.config(config).build().await.unwrap();
    schedule_blocking(&outbox, &note("a", "on the runtime"));
    std::thread::scope(|scope| drop(scope.spawn(|| schedule_blocking(&outbox, &note("a", "outside")))));
    assert_eq!([rig.delivered().await.0.text, rig.delivered().await.0.text], ["on the runtime", "outside"]);
    rig.erase().await;
}

#[tokio::test]
async fn sea_orm_shares_its_pool_and_reports_another_database() {
    use keylane_adapters::sea_orm::OutboxExt;
    use sea_orm::{Database, TransactionTrait};
    let mut rig = Rig::<PostgresTarget>::open(clients::sea_orm).await.unwrap();
    let db = Database::connect(PostgresTarget::url("")).await.unwrap();
    let outbox = Outbox::builder(db.get_postgres_connection_pool().clone()).config(rig.stage.config.clone());
    let outbox = outbox.build().await.unwrap();
    let tx = db.begin().await.unwrap();
    outbox.on(&tx).schedule(&note("a", "shared")).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(rig.delivered().await.0.text, "shared");

    let other = Database::connect("sqlite::memory:").await.unwrap().begin().await.unwrap();
    let Err(ScheduleError::Store(error)) = outbox.on(&other).schedule(&note("a", "lost")).await else {
        panic!()
    };
    assert!(error.class == ErrorClass::Setup && error.to_string().contains("is on Sqlite"), "{error}");
    rig.erase().await;
}
