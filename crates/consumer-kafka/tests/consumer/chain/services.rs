//! The services of the chain. The relay and the consumers are processes, so that they can be killed.

use std::time::Duration;

use axum::{
    Router,
    extract::{Path, State},
    routing::post,
};
use keylane::{Config, Outbox, RawEvent, RetryPolicy, ScheduleOptions};
use keylane_consumer::{Consumer, HandlerError, Message, Running, TransactionalMessageHandler};
use keylane_kafka::{KafkaConfig, KafkaSink, Route};
use sqlx::{PgConnection, PgPool, Postgres};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::{
    breaker::with_breaker,
    broker,
    database::inbox_at,
    stage::{Worker, config},
};

/// Serves the routes, and returns their address.
pub(super) async fn serve(routes: Router) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(axum::serve(listener, routes).into_future());
    address
}

pub(super) async fn request(address: &str, path: &str) -> anyhow::Result<()> {
    let (mut stream, mut response) = (TcpStream::connect(address).await?, String::new());
    stream.write_all(format!("POST /{path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    stream.read_to_string(&mut response).await?;
    let status = response.split(' ').nth(1);
    anyhow::ensure!(status == Some("200"), "status {status:?}");
    Ok(())
}

pub(super) async fn outbox(url: &str, topic: &str) -> Outbox<Postgres> {
    let settings = "delivery.poll_interval = '200ms'\n\
        cluster = { heartbeat_interval = '1s', stale_instance_timeout = '12s', rebalance_interval = '1s' }";
    let sink = KafkaSink::new(KafkaConfig::new(broker::address())).unwrap().route(Route::to(topic));
    let builder = Outbox::builder(PgPool::connect_lazy(url).unwrap());
    builder
        .config(toml::from_str::<Config>(settings).unwrap())
        .handler(sink.registration("kafka"))
        .build()
        .await
        .unwrap()
}

/// Takes orders. A client may repeat a request whose result it does not know.
pub(super) fn shop(outbox: Outbox<Postgres>) -> Router {
    async fn place(State(outbox): State<Outbox<Postgres>>, Path(name): Path<String>) -> http::StatusCode {
        let place = async |tx: &mut PgConnection| {
            let insert = sqlx::query("INSERT INTO orders VALUES ($1) ON CONFLICT DO NOTHING").bind(&name);
            if insert.execute(&mut *tx).await?.rows_affected() == 1 {
                let event = RawEvent::new("order.placed", super::key_of(&name), format!("{name:?}"));
                outbox.schedule_raw(tx, event, ScheduleOptions::default()).await?;
            }
            Ok(())
        };
        outbox.transact(place).await.map_or(http::StatusCode::SERVICE_UNAVAILABLE, |()| http::StatusCode::OK)
    }
    Router::new().route("/{name}", post(place)).with_state(outbox)
}

/// Writes the effect, and calls the target at this address.
struct Bill(String);

impl TransactionalMessageHandler<Postgres> for Bill {
    async fn handle(&self, tx: &mut PgConnection, message: &Message) -> Result<(), HandlerError> {
        let name: String = message.json()?;
        // A bad order would succeed once its key has moved on, so only the inbox's mark keeps it a dead letter.
        if !super::is_sound(&name) && is_overtaken(tx, &name).await? {
            sqlx::query("INSERT INTO effects (name) VALUES ($1)").bind(&name).execute(tx).await?;
            return Ok(());
        }
        let order = if name.ends_with("orphan") { "missing" } else { &name };
        sqlx::query("INSERT INTO effects (name) VALUES ($1)").bind(order).execute(tx).await?;
        if name.ends_with("invalid") {
            return Err(HandlerError::permanent("invalid order"));
        }
        request(&self.0, &name).await.map_err(HandlerError::from_anyhow)
    }
}

/// Whether a later order of the same key has had its effect.
async fn is_overtaken(tx: &mut PgConnection, name: &str) -> sqlx::Result<bool> {
    let sql = "SELECT EXISTS (SELECT FROM effects WHERE split_part(name, '-', 1) = split_part($1, '-', 1) \
        AND split_part(name, '-', 2)::int > split_part($1, '-', 2)::int)";
    sqlx::query_scalar(sql).bind(name).fetch_one(tx).await
}

pub(super) fn member([url, topic, dead, target]: [&str; 4]) -> Running {
    let config = with_breaker(config(topic)).retry(RetryPolicy::fixed(Duration::from_millis(200)));
    let config = config.batch_size(3).concurrency(6).property("session.timeout.ms", "6000");
    let builder = Consumer::builder(config).dead_letters(dead);
    builder.transactional(topic, inbox_at(url, "inbox_", 4), Bill(target.to_owned())).start().unwrap()
}

/// Does nothing unless the test has started this process.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn consumer() {
    let Some(told) = Worker::told::<4>() else { return };
    let running = member(told.each_ref().map(String::as_str));
    running.finished().await;
}

/// Does nothing unless the test has started this process.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn relay() {
    let Some([url, topic, _, _]) = Worker::told() else { return };
    let running = outbox(&url, &topic).await.start().await.unwrap();
    eprintln!("started");
    running.finished().await;
}
