//! A second service, which consumes the shop's topic. Its inbox makes each notification appear exactly once.

use std::time::Duration;

use keylane::HandlerError;
use keylane_consumer::{CircuitBreaker, Consumer, ConsumerConfig, Message, TransactionalMessageHandler};
use keylane_inbox::Inbox;
use sqlx::{PgConnection, PgPool, Postgres};

use crate::{Result, lifecycle::OrderChanged, operations::purge_hourly, setting, terminated};

/// Longer than the topic's retention, because a purged message counts as new.
const RETENTION: Duration = Duration::from_secs(30 * 24 * 3600);

struct Notify;

impl TransactionalMessageHandler<Postgres> for Notify {
    async fn handle(&self, tx: &mut PgConnection, message: &Message) -> Result<(), HandlerError> {
        let order: OrderChanged = message.decode()?;
        let insert =
            sqlx::query("INSERT INTO notifications (order_id, status, trace_id) VALUES ($1, $2, $3)");
        insert.bind(order.id).bind(order.status).bind(&message.trace().trace_id).execute(tx).await?;
        tracing::info!(order = order.id, "notified");
        Ok(())
    }
}

pub(crate) async fn run(pool: PgPool) -> Result<()> {
    let (topic, inbox) = (setting("TOPIC")?, Inbox::new(pool));
    let config = ConsumerConfig::new(setting("KAFKA_BROKERS")?, format!("{topic}-notifier"));
    let running = Consumer::builder(config.circuit_breaker(CircuitBreaker::default()))
        .transactional(&topic, inbox.clone(), Notify)
        .dead_letters(format!("{topic}.dead"))
        .start()?;
    tokio::select! {
        () = terminated()? => {}
        finished = running.finished() => return Err(format!("the consumer stopped: {finished:?}").into()),
        () = purge_hourly(|| inbox.purge(RETENTION)) => {}
    }
    running.shutdown().await;
    Ok(())
}
