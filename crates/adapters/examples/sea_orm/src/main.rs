//! A shop on SeaORM that invoices each order exactly once: `DATABASE_URL=postgres://… cargo run -- 1 2 3`.

mod entities;
mod migrations;
#[cfg(test)]
mod tests;

use std::time::Duration;

use keylane::{
    Config, Delivery, Outbox, OutboxEvent, State, handlers, outbox_handler, sql::SqlDatabase, sqlx::Postgres,
};
use keylane_adapters::{
    BuilderExt, Inbox,
    sea_orm::{InboxExt, OutboxExt},
};
use sea_orm::{ActiveModelTrait, Database, DatabaseConnection, Set, TransactionTrait};
use sea_orm_migration::MigratorTrait;

use crate::{
    entities::{invoice, order},
    migrations::Migrator,
};

#[derive(serde::Serialize, serde::Deserialize, OutboxEvent)]
#[outbox(record_type = "order.placed", key = "order-{id}")]
struct OrderPlaced {
    id: i64,
}

/// Generic over the database, so that a test can run it on an SQLite file.
async fn place(db: &DatabaseConnection, outbox: &Outbox<impl SqlDatabase>, id: i64) -> anyhow::Result<()> {
    let tx = db.begin().await?;
    order::ActiveModel { id: Set(id) }.insert(&tx).await?;
    outbox.on(&tx).schedule(&OrderPlaced { id }).await?;
    tx.commit().await?;
    outbox.wake();
    Ok(())
}

/// Each call holds a connection of the service's pool. Without the limit, a backlog would take them all from its requests.
#[outbox_handler(id = "billing", concurrency = 4)]
async fn bill(
    order: OrderPlaced,
    delivery: &Delivery,
    State(db): State<DatabaseConnection>,
    State(inbox): State<Inbox<Postgres>>,
) -> anyhow::Result<()> {
    let invoice = invoice::ActiveModel { order_id: Set(order.id), ..Default::default() };
    let tx = db.begin().await?;
    inbox.once_for(&tx, delivery, async |tx| invoice.insert(tx).await).await?;
    Ok(tx.commit().await?)
}

async fn outbox(db: &DatabaseConnection, config: Config) -> anyhow::Result<Outbox<Postgres>> {
    let builder = Outbox::builder(db.get_postgres_connection_pool().clone()).config(config);
    Ok(builder.with_inbox().state(db.clone()).handlers(handlers![bill]).build().await?)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let db = Database::connect(std::env::var("DATABASE_URL")?).await?;
    Migrator::up(&db, None).await?;
    let outbox = outbox(&db, Config::default()).await?;
    let running = outbox.start().await?;
    for id in std::env::args().skip(1) {
        place(&db, &outbox, id.parse()?).await?;
        outbox.settled(&format!("order-{id}"), Duration::from_secs(10)).await?;
        println!("order {id} is invoiced");
    }
    running.shutdown().await;
    Ok(())
}
