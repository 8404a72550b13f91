//! The reference service. `README.md` describes its parts, and `run` starts them.

mod api;
mod lifecycle;
mod notifier;
mod operations;

use std::error::Error;

use keylane::{CircuitBreaker, Config, Finished, Outbox};
use keylane_inbox::Inbox;
use keylane_kafka::{KafkaConfig, KafkaSink, Route};
use keylane_web::SqlStore;
use rdkafka::{
    ClientConfig,
    admin::{AdminClient, AdminOptions, NewTopic, TopicReplication},
    client::DefaultClientContext,
    types::RDKafkaErrorCode,
};
use sqlx::{PgPool, Postgres};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};

type Result<T, E = Box<dyn Error + Send + Sync>> = std::result::Result<T, E>;

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_env_filter("info,sqlx=warn").with_ansi(false).init();
    let pool = async { Result::<_>::Ok(PgPool::connect(&setting("DATABASE_URL")?).await?) };
    match std::env::args().nth(1).as_deref() {
        Some("migrate") => migrate(pool.await?).await,
        Some("shop") => shop(pool.await?).await,
        Some("notifier") => notifier::run(pool.await?).await,
        _ => Err("usage: orders migrate|shop|notifier".into()),
    }
}

/// One replica: it serves the API and delivers its share of the outbox.
async fn shop(pool: PgPool) -> Result<()> {
    let outbox = outbox(&pool).await?;
    operations::start(outbox.admin()).await?;
    let running = outbox.start().await?;
    let responses = SqlStore::builder(pool.clone()).build()?;
    let app = api::router(pool, outbox, responses)?;
    let listener = TcpListener::bind(setting("LISTEN")?).await?;
    tracing::info!("listening on http://{}", listener.local_addr()?);
    tokio::select! {
        served = axum::serve(listener, app).with_graceful_shutdown(terminated()?) => served?,
        // A drain does not match, so the API keeps serving.
        reason @ (Finished::Panicked { .. } | Finished::NoThread { .. }) = running.finished() => {
            return Err(format!("the workers died: {reason:?}").into());
        }
    }
    running.shutdown().await;
    Ok(())
}

async fn outbox(pool: &PgPool) -> Result<Outbox<Postgres>> {
    let kafka = KafkaSink::new(KafkaConfig::new(setting("KAFKA_BROKERS")?).source("/shop"))?
        .route(Route::to(setting("TOPIC")?).events(["order.changed"]).dead_letter_table());
    let config = match std::env::var("OUTBOX_CONFIG") {
        Ok(text) => toml::from_str(&text).map_err(|error| format!("OUTBOX_CONFIG: {error}"))?,
        Err(_) => Config::default(),
    };
    let outbox = Outbox::builder(pool.clone())
        .config(config)
        .default_headers(keylane_web::event_headers)
        .handlers(lifecycle::handlers())
        .group_handlers("orders")
        // An outage of the payment provider then delays orders instead of failing them.
        .circuit_breaker(CircuitBreaker::default())
        // Outside the group, so that a Kafka outage does not delay payments.
        .handler(kafka.registration("kafka").independent())
        .build()
        .await?;
    Ok(outbox)
}

/// Runs once per deployment, before the replicas start.
async fn migrate(pool: PgPool) -> Result<()> {
    sqlx::raw_sql(include_str!("../schema.sql")).execute(&pool).await?;
    outbox(&pool).await?.migrate().await?;
    SqlStore::builder(pool.clone()).build()?.migrate().await?;
    Inbox::new(pool).migrate().await?;

    let admin: AdminClient<DefaultClientContext> =
        ClientConfig::new().set("bootstrap.servers", setting("KAFKA_BROKERS")?).create()?;
    let names = [setting("TOPIC")?, setting("TOPIC")? + ".dead"];
    let topics = names.each_ref().map(|name| NewTopic::new(name, 3, TopicReplication::Fixed(1)));
    for created in admin.create_topics(&topics, &AdminOptions::new()).await? {
        match created {
            Ok(_) | Err((_, RDKafkaErrorCode::TopicAlreadyExists)) => {}
            Err((name, code)) => return Err(format!("{name}: {code}").into()),
        }
    }
    Ok(())
}

fn setting(name: &str) -> Result<String> {
    std::env::var(name).map_err(|error| format!("{name}: {error}").into())
}

fn terminated() -> Result<impl Future<Output = ()>> {
    let mut signal = signal(SignalKind::terminate())?;
    Ok(async move {
        signal.recv().await;
    })
}
