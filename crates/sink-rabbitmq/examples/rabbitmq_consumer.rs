//! A RabbitMQ consumer with an inbox: a duplicate has no effect, and a poison message is dead-lettered by the broker
//! after three attempts.
//!
//! `cargo run --package keylane-rabbitmq --example rabbitmq_consumer`, with a URL in `KEYLANE_TEST_RABBITMQ_URL`.

#![allow(clippy::print_stdout)]

use std::{error::Error, time::Duration};

use futures::StreamExt;
use keylane::{Outbox, RawEvent, Running, ScheduleOptions, memory::MemoryPool};
use keylane_inbox::{Inbox, Once};
use keylane_message::Received;
use keylane_rabbitmq::{RabbitMq, RabbitMqSink, Route, SinkConfig};
use lapin::{
    Channel, Connection,
    message::Delivery,
    options::{BasicRejectOptions, QueueDeclareOptions},
    types::{AMQPValue, FieldTable},
};
use sqlx::{Sqlite, SqliteConnection, SqlitePool, sqlite::SqliteConnectOptions};
use tracing::{Instrument, info, info_span, warn};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The business logic. Its writes commit together with the inbox row.
async fn book(tx: &mut SqliteConnection, payload: &[u8]) -> Result<()> {
    let amount: i64 = str::from_utf8(payload)?.parse()?;
    sqlx::query("INSERT INTO payment VALUES ($1)").bind(amount).execute(tx).await?;
    Ok(())
}

fn read(delivery: &Delivery) -> Result<Received<'_>> {
    let headers = delivery.properties.headers().iter().flat_map(FieldTable::inner);
    let headers =
        headers.filter_map(|(name, value)| Some((name.as_str(), value.as_long_string()?.as_bytes())));
    Ok(Received::read(headers, None, &delivery.data)?)
}

async fn handle(inbox: &Inbox<Sqlite>, message: Result<Received<'_>>) -> Result<Once<()>> {
    let message = message?;
    let event_id = message.event_id.as_deref().ok_or("the message has no event id")?;
    loop {
        match inbox.run(event_id, "billing", async |tx| book(tx, &message.payload).await).await {
            // A database outage must not use up the message's attempts.
            Err(error) if error.is_retryable() => tokio::time::sleep(Duration::from_secs(1)).await,
            result => return Ok(result.map_err(|error| error.to_string())?),
        }
    }
}

async fn consume(inbox: &Inbox<Sqlite>, delivery: Delivery) -> Result<()> {
    let message = read(&delivery);
    let trace_id = message.as_ref().ok().and_then(|message| message.trace.trace_id.as_deref());
    let span = info_span!("consume", trace_id);
    match handle(inbox, message).instrument(span.clone()).await {
        Ok(outcome) => {
            info!(parent: &span, duplicate = outcome == Once::Seen, "consumed");
            delivery.ack(Default::default()).await?;
        }
        Err(error) => {
            warn!(parent: &span, %error, "failed");
            delivery.reject(BasicRejectOptions { requeue: true }).await?;
        }
    }
    Ok(())
}

async fn declare(channel: &Channel, queue: &str, dead: &str) -> Result<()> {
    let mut arguments = FieldTable::default();
    for (name, value) in
        [("x-queue-type", "quorum"), ("x-dead-letter-exchange", ""), ("x-dead-letter-routing-key", dead)]
    {
        arguments.insert(name.into(), AMQPValue::LongString(value.into()));
    }
    // The limit counts redeliveries: three attempts in all.
    arguments.insert("x-delivery-limit".into(), AMQPValue::LongInt(2));
    // One consumer with one message at a time keeps the order across redeliveries.
    arguments.insert("x-single-active-consumer".into(), AMQPValue::Boolean(true));
    channel.basic_qos(1, Default::default()).await?;
    let durable = QueueDeclareOptions { durable: true, ..Default::default() };
    channel.queue_declare(dead.into(), durable, FieldTable::default()).await?;
    channel.queue_declare(queue.into(), durable, arguments).await?;
    Ok(())
}

/// Stands in for another service. Its second sink sends the first payment again.
async fn produce(url: &str, queue: &str) -> Result<Running> {
    let mut outbox = Outbox::builder(MemoryPool::new()).group_handlers("payments");
    for (id, events) in [("all", "*"), ("again", "valid")] {
        let sink = RabbitMqSink::new(RabbitMq::new(url)?, SinkConfig::default())?;
        outbox = outbox.handler(sink.route(Route::to("amq.default").events([events])).registration(id));
    }
    let outbox = outbox.build().await?;
    outbox.migrate().await?;
    for (kind, amount, trace_id) in [("valid", "20", "trace-1"), ("poison", "null", "trace-2")] {
        let (event, options) =
            (RawEvent::new(kind, queue, amount), ScheduleOptions::new().trace_id(trace_id));
        outbox.transaction(async |tx| outbox.schedule_raw(tx, event, options).await).await?;
    }
    Ok(outbox.start().await?)
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_env_filter("rabbitmq_consumer").without_time().with_ansi(false).init();
    let url = std::env::var("KEYLANE_TEST_RABBITMQ_URL")?;
    let queue = format!("payments-{}", std::time::UNIX_EPOCH.elapsed()?.as_millis());
    let (dead, file) = (format!("{queue}.dead"), std::env::temp_dir().join(&queue));
    let pool =
        SqlitePool::connect_with(SqliteConnectOptions::new().filename(&file).create_if_missing(true)).await?;
    sqlx::query("CREATE TABLE payment (amount INTEGER NOT NULL)").execute(&pool).await?;
    let inbox = Inbox::new(pool.clone());
    inbox.migrate().await?;
    let channel = Connection::connect(&url, Default::default()).await?.create_channel().await?;
    declare(&channel, &queue, &dead).await?;
    let producer = produce(&url, &queue).await?;

    let subscribe =
        |name: &str| channel.basic_consume(name.into(), "".into(), Default::default(), Default::default());
    let (mut deliveries, mut letters) = (subscribe(&queue).await?, subscribe(&dead).await?);
    let letter = loop {
        tokio::select! {
            delivery = deliveries.next() => consume(&inbox, delivery.ok_or("the consumer was cancelled")??).await?,
            letter = letters.next() => break letter.ok_or("the consumer was cancelled")??,
        }
    };
    let total: i64 = sqlx::query_scalar("SELECT sum(amount) FROM payment").fetch_one(&pool).await?;
    println!("booked: {total}\ndead letter: {}", read(&letter)?.trace.trace_id.unwrap_or_default());

    producer.shutdown().await;
    for name in [queue, dead] {
        channel.queue_delete(name.into(), Default::default()).await?;
    }
    pool.close().await;
    Ok(std::fs::remove_file(file)?)
}
