//! The reference service. `README.md` describes its parts, and `run` starts them.

mod api;
mod lifecycle;
mod notifier;
mod operations;

use std::{error::Error, time::Duration};

use keylane::{Config, Outbox};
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
    let pool = PgPool::connect(&setting("DATABASE_URL")?).await?;
    match std::env::args().nth(1).as_deref() {
        Some("migrate") => migrate(pool).await,
        Some("shop") => shop(pool).await,
        Some("notifier") => notifier::run(pool).await,
        _ => Err("usage: orders migrate|shop|notifier".into()),
    }
}

/// One replica: it serves the API and delivers its share of the outbox.
async fn shop(pool: PgPool) -> Result<()> {
    let outbox = outbox(&pool).await?;
    operations::start(outbox.admin()).await?;
    let running = outbox.start().await?;
    let app = api::router(pool, outbox)?;
    let listener = TcpListener::bind(setting("LISTEN")?).await?;
    tracing::info!("listening on http://{}", listener.local_addr()?);
    axum::serve(listener, app).with_graceful_shutdown(terminated()?).await?;
    running.shutdown().await;
    Ok(())
}

async fn outbox(pool: &PgPool) -> Result<Outbox<Postgres>> {
    let kafka = KafkaSink::new(KafkaConfig::new(setting("KAFKA_BROKERS")?).source("/shop"))?
        .route(Route::to(setting("TOPIC")?).events(["order.changed"]).dead_letter_table());
    // Shorter than the defaults, so that a takeover is quick to watch.
    let mut config = Config::default();
    config.cluster.heartbeat_interval = Duration::from_millis(500);
    config.cluster.stale_instance_timeout = Duration::from_secs(4);
    config.cluster.rebalance_interval = Duration::from_secs(1);
    config.database.call_timeout = Duration::from_secs(3);

    let orders = lifecycle::Orders { pool: pool.clone(), outbox: Default::default() };
    let outbox = Outbox::builder(pool.clone())
        .config(config)
        .default_headers(keylane_web::event_headers)
        .state(orders.clone())
        .handlers(lifecycle::handlers())
        .group_handlers("orders")
        // Outside the group, so that a Kafka outage does not delay payments.
        .handler(kafka.registration("kafka").independent())
        .build()
        .await?;
    Ok(orders.outbox.get_or_init(|| outbox).clone())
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
