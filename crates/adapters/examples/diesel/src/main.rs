//! A shop on diesel-async that invoices each order exactly once: `DATABASE_URL=postgres://… cargo run -- 1 2 3`.
//!
//! Keylane's files in `migrations` were printed by `keylane migrate --print --for-tool`.

#[cfg(test)]
mod tests;

use std::time::Duration;

use diesel::{ExpressionMethods, insert_into};
use diesel_async::{
    AsyncConnection, AsyncMigrationHarness, AsyncPgConnection, RunQueryDsl,
    pooled_connection::{AsyncDieselConnectionManager, deadpool::Pool},
};
use diesel_migrations::{EmbeddedMigrations, MigrationHarness, embed_migrations};
use keylane::{Delivery, Outbox, OutboxEvent, State, handlers, outbox_handler, sqlx::Postgres};
use keylane_adapters::{
    BuilderExt, Inbox,
    diesel_async::{InboxExt, OutboxExt},
};

const MIGRATIONS: EmbeddedMigrations = embed_migrations!();

diesel::table!(orders { id -> BigInt });
diesel::table!(invoices { id -> BigInt, order_id -> BigInt });

type Db = Pool<AsyncPgConnection>;

#[derive(serde::Serialize, serde::Deserialize, OutboxEvent)]
#[outbox(record_type = "order.placed", key = "order-{id}")]
struct OrderPlaced {
    id: i64,
}

async fn place(db: &Db, outbox: &Outbox<Postgres>, id: i64) -> anyhow::Result<()> {
    let mut conn = db.get().await?;
    conn.transaction(async |tx| {
        insert_into(orders::table).values(orders::id.eq(id)).execute(tx).await?;
        anyhow::Ok(outbox.on(tx).schedule(&OrderPlaced { id }).await?)
    })
    .await?;
    outbox.wake();
    Ok(())
}

/// Each call holds a connection of the service's pool. Without the limit, a backlog would take them all from its requests.
#[outbox_handler(id = "billing", concurrency = 4)]
async fn bill(
    order: OrderPlaced,
    delivery: &Delivery,
    State(db): State<Db>,
    State(inbox): State<Inbox<Postgres>>,
) -> anyhow::Result<()> {
    let invoice = insert_into(invoices::table).values(invoices::order_id.eq(order.id));
    let mut conn = db.get().await?;
    conn.transaction(async |tx| {
        inbox.once_for(tx, delivery, async |tx| invoice.execute(tx).await).await?;
        Ok(())
    })
    .await
}

async fn open(url: &str) -> anyhow::Result<(Db, Outbox<Postgres>)> {
    let db = Db::builder(AsyncDieselConnectionManager::new(url)).max_size(10).build()?;
    let mut harness = AsyncMigrationHarness::new(db.get().await?);
    harness.run_pending_migrations(MIGRATIONS).map_err(anyhow::Error::from_boxed)?;
    let builder = Outbox::<Postgres>::from_url(url).with_inbox().state(db.clone());
    Ok((db, builder.handlers(handlers![bill]).build().await?))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let (db, outbox) = open(&std::env::var("DATABASE_URL")?).await?;
    let running = outbox.start().await?;
    for id in std::env::args().skip(1) {
        place(&db, &outbox, id.parse()?).await?;
        outbox.settled(&format!("order-{id}"), Duration::from_secs(10)).await?;
        println!("order {id} is invoiced");
    }
    running.shutdown().await;
    Ok(())
}
