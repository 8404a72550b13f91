//! A RocketMQ consumer on the official client, with an inbox: a duplicate has no effect, and a poison message is
//! dead-lettered by the broker after three attempts. Start it with `examples/rocketmq_consumer/run`.

use std::{env::var, error::Error, time::Duration};

use keylane::{Outbox, RawEvent, Running, ScheduleOptions, memory::MemoryPool};
use keylane_inbox::{Inbox, Once};
use keylane_message::Received;
use keylane_rocketmq::{RocketMq, RocketMqSink, Route, SinkConfig};
use rocketmq::{
    SimpleConsumer,
    conf::{ClientOption, SimpleConsumerOption},
    model::{
        common::{FilterExpression, FilterType},
        message::MessageView,
    },
};
use sqlx::{PgConnection, PgPool, Postgres};
use tracing::{Instrument, info, info_span, warn};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// A message that is not acknowledged within this time is redelivered. By default a proxy requires at least 10 s.
const INVISIBLE: Duration = Duration::from_secs(10);

/// The business logic. Its writes commit together with the inbox row.
async fn book(tx: &mut PgConnection, payload: &[u8]) -> Result<()> {
    let amount: i64 = str::from_utf8(payload)?.parse()?;
    sqlx::query("INSERT INTO payment VALUES ($1)").bind(amount).execute(tx).await?;
    Ok(())
}

fn read(view: &MessageView) -> Result<Received<'_>> {
    let headers = view.properties().iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    Ok(Received::read(headers, view.message_group().map(str::as_bytes), view.body())?)
}

async fn handle(inbox: &Inbox<Postgres>, message: Result<Received<'_>>) -> Result<Once<()>> {
    let message = message?;
    let event_id = message.event_id.as_deref().ok_or("the message has no event id")?;
    loop {
        match inbox.run(event_id, "billing", async |tx| book(tx, &message.payload).await).await {
            // Bridges a database outage shorter than `INVISIBLE`, which this client cannot extend. After a longer one
            // the broker redelivers the message and may reject the acknowledgement; the inbox skips the duplicate.
            Err(error) if error.is_retryable() => tokio::time::sleep(Duration::from_secs(1)).await,
            result => return Ok(result.map_err(|error| error.to_string())?),
        }
    }
}

async fn consume(inbox: &Inbox<Postgres>, consumer: &SimpleConsumer, view: &MessageView) -> Result<()> {
    let message = read(view);
    let trace_id = message.as_ref().ok().and_then(|message| message.trace.trace_id.as_deref());
    let span = info_span!("consume", trace_id, tag = view.tag());
    match handle(inbox, message).instrument(span.clone()).await {
        Ok(outcome) => {
            info!(parent: &span, duplicate = outcome == Once::Seen, "consumed");
            consumer.ack(view).await?;
        }
        Err(error) => warn!(parent: &span, %error, attempt = view.delivery_attempt(), "failed"),
    }
    Ok(())
}

async fn connect(topic: &str) -> Result<SimpleConsumer> {
    let (mut subscription, mut client) = (SimpleConsumerOption::default(), ClientOption::default());
    subscription.set_consumer_group(var("GROUP")?);
    subscription.set_topics(vec![topic]);
    client.set_access_url(var("PROXY")?);
    client.set_access_key(var("ACCESS_KEY")?);
    client.set_secret_key(var("SECRET_KEY")?);
    client.set_enable_tls(false);
    client.set_timeout(Duration::from_secs(10));
    let mut consumer = SimpleConsumer::new(subscription, client)?;
    consumer.start().await?;
    Ok(consumer)
}

/// Stands in for another service. Its second sink sends the first payment again.
async fn produce(topic: &str) -> Result<Running> {
    let broker = RocketMq::new(&format!("http://{}", var("PROXY")?))?
        .credentials(var("ACCESS_KEY")?, var("SECRET_KEY")?);
    let mut outbox = Outbox::builder(MemoryPool::new()).group_handlers("payments");
    for (id, events) in [("all", "*"), ("again", "first")] {
        let sink = RocketMqSink::new(broker.clone(), SinkConfig::default())?;
        outbox = outbox.handler(sink.route(Route::to(topic).events([events])).registration(id));
    }
    let outbox = outbox.build().await?;
    outbox.migrate().await?;
    for (kind, amount, trace_id) in
        [("first", "20", "trace-1"), ("poison", "null", "trace-2"), ("last", "22", "trace-3")]
    {
        let (event, options) =
            (RawEvent::new(kind, "ann", amount), ScheduleOptions::new().trace_id(trace_id));
        outbox.transaction(async |tx| outbox.schedule_raw(tx, event, options).await).await?;
    }
    Ok(outbox.start().await?)
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_env_filter("rocketmq_consumer").without_time().init();
    let (topic, pool) = (var("TOPIC")?, PgPool::connect(&var("DATABASE_URL")?).await?);
    sqlx::query("CREATE TABLE payment (amount integer NOT NULL)").execute(&pool).await?;
    let inbox = Inbox::new(pool.clone());
    inbox.migrate().await?;
    let (consumer, producer) = (connect(&topic).await?, produce(&topic).await?);

    let all_tags = FilterExpression::new(FilterType::Tag, "*");
    loop {
        // One at a time, so that nothing overtakes a message that fails.
        let Some(view) = consumer.receive_with(&topic, &all_tags, 1, INVISIBLE).await?.pop() else {
            continue;
        };
        consume(&inbox, &consumer, &view).await?;
        if view.tag() == Some("last") {
            break;
        }
    }
    let total: i64 = sqlx::query_scalar("SELECT sum(amount) FROM payment").fetch_one(&pool).await?;
    println!("booked: {total}");
    producer.shutdown().await;
    Ok(consumer.shutdown().await?)
}
