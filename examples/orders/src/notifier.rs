//! A second service, which consumes the shop's topic. Its inbox makes each notification appear exactly once.

use keylane::HandlerError;
use keylane_consumer::{Consumer, ConsumerConfig, Message, TransactionalMessageHandler};
use keylane_inbox::Inbox;
use sqlx::{PgConnection, PgPool, Postgres};

use crate::{Result, lifecycle::OrderChanged, setting, terminated};

struct Notify;

impl TransactionalMessageHandler<Postgres> for Notify {
    async fn handle(&self, tx: &mut PgConnection, message: &Message) -> Result<(), HandlerError> {
        let order: OrderChanged = message.json()?;
        let insert =
            sqlx::query("INSERT INTO notifications (order_id, status, trace_id) VALUES ($1, $2, $3)");
        insert.bind(order.id).bind(order.status).bind(&message.trace().trace_id).execute(tx).await?;
        tracing::info!(order = order.id, "notified");
        Ok(())
    }
}

pub(crate) async fn run(pool: PgPool) -> Result<()> {
    let topic = setting("TOPIC")?;
    let running =
        Consumer::builder(ConsumerConfig::new(setting("KAFKA_BROKERS")?, format!("{topic}-notifier")))
            .transactional(&topic, Inbox::new(pool), Notify)
            .dead_letters(format!("{topic}.dead"))
            .start()?;
    tokio::select! {
        () = terminated()? => {}
        finished = running.finished() => return Err(format!("the consumer stopped: {finished:?}").into()),
    }
    running.shutdown().await;
    Ok(())
}
