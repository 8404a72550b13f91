//! An order's events and their handlers. The handlers form a group, so a refund never overtakes its charge.

use keylane::{Delivery, HandlerError, Outbox, OutboxEvent, Registration, State, outbox_handler};
use serde::{Deserialize, Serialize};
use sqlx::Postgres;

#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "order.placed", key = "order-{id}")]
pub(crate) struct OrderPlaced {
    pub(crate) id: i64,
}

#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "order.cancelled", key = "order-{id}")]
pub(crate) struct OrderCancelled {
    pub(crate) id: i64,
}

/// Published to Kafka for other services.
#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "order.changed", key = "order-{id}")]
pub(crate) struct OrderChanged {
    pub(crate) id: i64,
    pub(crate) status: String,
}

pub(crate) fn handlers() -> impl IntoIterator<Item = Registration> {
    keylane::handlers![charge, refund]
}

#[outbox_handler(id = "charge")]
async fn charge(
    order: OrderPlaced,
    delivery: &Delivery,
    State(outbox): State<Outbox<Postgres>>,
) -> Result<(), HandlerError> {
    tracing::info!(order = order.id, trace_id = delivery.trace_id(), "charging");
    call_provider(&outbox, order.id, "charge").await?;
    advance(&outbox, order.id, "placed", "paid").await
}

#[outbox_handler(id = "refund")]
async fn refund(
    order: OrderCancelled,
    delivery: &Delivery,
    State(outbox): State<Outbox<Postgres>>,
) -> Result<(), HandlerError> {
    tracing::info!(order = order.id, trace_id = delivery.trace_id(), "refunding");
    call_provider(&outbox, order.id, "refund").await?;
    advance(&outbox, order.id, "paid", "refunded").await
}

/// Stands in for a payment provider. A handler can run twice, so the arguments are the idempotency key.
async fn call_provider(outbox: &Outbox<Postgres>, id: i64, action: &str) -> sqlx::Result<()> {
    let insert =
        sqlx::query("INSERT INTO payments (order_id, action) VALUES ($1, $2) ON CONFLICT DO NOTHING");
    insert.bind(id).bind(action).execute(outbox.pool()).await.map(drop)
}

/// Changes the status and announces it in one transaction. A redelivery finds nothing to change.
async fn advance(outbox: &Outbox<Postgres>, id: i64, from: &str, to: &str) -> Result<(), HandlerError> {
    let update = sqlx::query("UPDATE orders SET status = $3 WHERE id = $1 AND status = $2");
    let mut tx = outbox.pool().begin().await?;
    if update.bind(id).bind(from).bind(to).execute(&mut *tx).await?.rows_affected() == 1 {
        // The new event inherits the trace of the one being handled.
        outbox.schedule(&mut tx, &OrderChanged { id, status: to.to_owned() }).await?;
    }
    tx.commit().await?;
    outbox.wake();
    Ok(())
}
