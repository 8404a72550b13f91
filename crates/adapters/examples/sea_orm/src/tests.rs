//! The first test needs no server. The other takes a schema of its own in `KEYLANE_TEST_POSTGRES_URL`.

use keylane::{Completed, testing};
use sea_orm::{ConnectOptions, ConnectionTrait, EntityTrait};

use super::*;

#[outbox_handler(id = "ignored")]
async fn ignore(_: OrderPlaced) -> anyhow::Result<()> {
    Ok(())
}

#[tokio::test]
async fn placing_an_order_schedules_its_event() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let db = Database::connect(format!("sqlite://{}/shop.db?mode=rwc", folder.path().display())).await?;
    db.execute_unprepared(migrations::SHOP).await?;
    let outbox =
        Outbox::builder(db.get_sqlite_connection_pool().clone()).handlers(handlers![ignore]).build().await?;
    outbox.migrate().await?;

    place(&db, &outbox, 42).await?;
    assert!(place(&db, &outbox, 42).await.is_err(), "the order exists");
    assert!(matches!(testing::scheduled(&outbox).await?[..], [OrderPlaced { id: 42 }]));
    Ok(())
}

#[tokio::test]
async fn an_order_is_invoiced_once_across_an_upgrade() -> anyhow::Result<()> {
    let schema = format!("sea_orm_shop_{}", std::process::id());
    let mut options = ConnectOptions::new(std::env::var("KEYLANE_TEST_POSTGRES_URL")?);
    options.set_schema_search_path(&schema);
    let db = Database::connect(options).await?;
    db.execute_unprepared(&format!("CREATE SCHEMA {schema}")).await?;
    Migrator::up(&db, Some(2)).await?;

    // The workers' connections do not get SeaORM's search path, so the outbox must be told the schema.
    let mut config = Config::default();
    let untold = outbox(&db, config.clone()).await?;
    for error in [untold.start().await.err().map(anyhow::Error::from), place(&db, &untold, 1).await.err()] {
        assert!(format!("{error:?}").contains(&format!("set schema = \"{schema}\"")), "{error:?}");
    }
    (config.schema, config.retention.completed) = (Some(schema.clone()), Completed::Keep);
    let outbox = outbox(&db, config).await?;

    place(&db, &outbox, 42).await?;
    Migrator::up(&db, None).await?;
    testing::run_until_idle(&outbox).await?;
    // As after a crash between the handler's commit and the record's completion.
    assert_eq!(db.execute_unprepared("UPDATE outbox_record SET status = 0").await?.rows_affected(), 1);
    testing::run_until_idle(&outbox).await?;
    assert_eq!(invoice::Entity::find().all(&db).await?, [invoice::Model { id: 1, order_id: 42 }]);

    Migrator::down(&db, None).await?;
    db.execute_unprepared(&format!("DROP TABLE seaql_migrations; DROP SCHEMA {schema}")).await?;
    Ok(())
}
