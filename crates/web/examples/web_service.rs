//! A service with all guards: an order and its event in one transaction, repeats, a burst, CORS, a timeout, a
//! graceful shutdown, and one trace id from the request to the handler of the event.
//!
//! `eval "$(dev/services env)" && cargo run --package keylane-web --features redis --example web_service`, with the
//! address of a Redis in `KEYLANE_TEST_REDIS_URL`. The database is a SQLite file. With `-- --serve`, it waits for your
//! requests until Ctrl-C or SIGTERM, instead of sending its own.

#![allow(clippy::print_stdout)]

use std::{error::Error, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use axum::{Json, Router, extract::State as Shared, response::IntoResponse, routing::post};
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use keylane::{
    Delivery, Outbox, OutboxEvent, State, handlers, outbox_handler,
    sqlx::{self, Sqlite, SqlitePool, sqlite::SqliteConnectOptions},
};
use keylane_web::{
    EnvelopeLayer, IdempotencyLayer, Limit, RateLimitLayer, Redis, Refusal, ResultEnvelope, TraceIdLayer,
    code,
};
use serde::{Deserialize, Serialize};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::mpsc::{UnboundedSender, error::SendError, unbounded_channel},
};
use tokio_util::sync::CancellationToken;
use tower::{ServiceBuilder, limit::GlobalConcurrencyLimitLayer};
use tower_http::{cors::CorsLayer, timeout::TimeoutLayer};

const ORIGIN: &str = "https://shop.example.com";
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "order.placed", key = "customer-{customer}")]
struct OrderPlaced {
    id: i64,
    customer: String,
}

#[derive(Deserialize)]
struct Order {
    customer: String,
}

struct Shop {
    pool: SqlitePool,
    outbox: Outbox<Sqlite>,
}

impl Shop {
    /// The order and its event: both or none. The event has the trace of the request.
    async fn place(&self, customer: String) -> Result<OrderPlaced, Box<dyn Error + Send + Sync>> {
        let mut tx = self.pool.begin_with("BEGIN IMMEDIATE").await?;
        let row = sqlx::query_scalar("INSERT INTO customer_order (customer) VALUES ($1) RETURNING id");
        let id = row.bind(&customer).fetch_one(&mut *tx).await?;
        let placed = OrderPlaced { id, customer };
        self.outbox.schedule(&mut tx, &placed).await?;
        tx.commit().await?;
        self.outbox.wake();
        Ok(placed)
    }
}

type Answer = Result<(StatusCode, Json<ResultEnvelope<OrderPlaced>>), Response<axum::body::Body>>;

async fn place_order(Shared(shop): Shared<Arc<Shop>>, Json(order): Json<Order>) -> Answer {
    if order.customer.is_empty() {
        let message = "the customer is missing: name one";
        return Err(Refusal::new(StatusCode::BAD_REQUEST, code::CLIENT, message).response().into_response());
    }
    if order.customer == "cid" {
        // This customer's bank is slow.
        tokio::time::sleep(TIMEOUT + Duration::from_secs(2)).await;
    }
    match shop.place(order.customer).await {
        Ok(placed) => Ok((StatusCode::CREATED, Json(ResultEnvelope::ok(placed)))),
        // `EnvelopeLayer` logs this text and hides it from the client.
        Err(error) => Err((StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response()),
    }
}

/// What consumes the event: here a handler in the same process.
#[outbox_handler(id = "mailer")]
async fn confirm(
    order: OrderPlaced,
    delivery: &Delivery,
    State(mails): State<UnboundedSender<String>>,
) -> Result<(), SendError<String>> {
    let trace = delivery.trace_id().unwrap_or("none");
    mails.send(format!("order {} of {}, trace {trace}", order.id, order.customer))
}

/// The service: guards outermost first, then the routes. The idempotency layer is returned for the shutdown.
fn service(shop: Arc<Shop>, redis: Redis) -> Result<(Router, IdempotencyLayer), Box<dyn Error>> {
    // Names of this run, so that a second run finds nothing of the first one.
    let run = std::process::id();
    let limit = Limit::per_hour(6);
    let limit = RateLimitLayer::builder(format!("example-{run}"), limit).store(redis.clone()).build()?;
    let once = IdempotencyLayer::builder(redis, format!("example-{run}"));
    // This shop has one customer. A real service returns the user that its authentication layer has verified.
    let once = once.by(|_| Some("ann".to_owned()));
    let once = once.required().keep(Duration::from_secs(60)).build()?;
    let guards = ServiceBuilder::new()
        .layer(CorsLayer::permissive().allow_origin([HeaderValue::from_static(ORIGIN)]))
        .layer(TraceIdLayer::new())
        .layer(EnvelopeLayer::new())
        // Outside `once`, a timeout ends the client's wait but not the handler.
        .layer(TimeoutLayer::with_status_code(StatusCode::GATEWAY_TIMEOUT, TIMEOUT))
        .layer(limit);
    // In a `Router::layer` of their own, so that the wait for a free slot is within the timeout.
    let inner = ServiceBuilder::new().layer(once.clone()).layer(GlobalConcurrencyLimitLayer::new(100));
    Ok((Router::new().route("/orders", post(place_order)).layer(inner).layer(guards).with_state(shop), once))
}

#[cfg(unix)]
async fn terminated() -> std::io::Result<()> {
    let mut sigterm = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    tokio::select! {
        _ = sigterm.recv() => Ok(()),
        interrupted = tokio::signal::ctrl_c() => interrupted,
    }
}

#[cfg(not(unix))]
use tokio::signal::ctrl_c as terminated;

/// A request over a connection of its own, as a client would send it.
async fn order(address: SocketAddr, key: &str, trace: &str, customer: &str) -> Result<(), Box<dyn Error>> {
    let stream = TcpStream::connect(address).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let connection = tokio::spawn(connection);
    let request = Request::post("/orders")
        .header("host", "localhost")
        .header("origin", ORIGIN)
        .header("content-type", "application/json")
        .header("x-idempotency-key", key)
        .header("x-trace-id", trace)
        .body(Full::new(Bytes::from(format!(r#"{{"customer":"{customer}"}}"#))))?;
    let (head, body) = sender.send_request(request).await?.into_parts();
    head.headers.get("access-control-allow-origin").ok_or("a browser would reject this response")?;
    let text = String::from_utf8(body.collect().await?.to_bytes().to_vec())?;
    // A refusal may say how long to wait, which differs from run to run.
    let text = match head.status.is_success() {
        true => text,
        false => serde_json::from_str::<ResultEnvelope<()>>(&text)
            .map(|refused| format!("{}, {}", refused.code, refused.trace_id.unwrap_or_default()))?,
    };
    let replayed = if head.headers.contains_key("idempotent-replayed") { " (replayed)" } else { "" };
    println!("{key} for {customer:?}: {}{replayed} {text}", head.status.as_u16());
    connection.abort();
    Ok(())
}

async fn send_orders(address: SocketAddr) -> Result<(), Box<dyn Error>> {
    println!("an order, its repeat, and another one under the same key:");
    order(address, "key-1", "trace-1", "ann").await?;
    order(address, "key-1", "trace-2", "ann").await?;
    order(address, "key-1", "trace-3", "bob").await?;
    println!("a bad one frees its key, and then comes right:");
    order(address, "key-2", "trace-4", "").await?;
    order(address, "key-2", "trace-5", "bob").await?;
    println!("a slow one times out, and the shutdown will wait for it:");
    order(address, "key-3", "trace-6", "cid").await?;
    println!("six requests an hour, and one more:");
    order(address, "key-4", "trace-7", "dan").await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_env_filter("warn,keylane=info").with_writer(std::io::stderr).init();
    let redis = std::env::var("KEYLANE_TEST_REDIS_URL").unwrap_or_else(|_| "redis://127.0.0.1/".to_owned());
    let file = std::env::temp_dir().join(format!("keylane-web-service-{}.db", std::process::id()));
    let shown = show(&file, Redis::open(&redis).await?).await;
    // Windows refuses this while a connection is still closing.
    let _ = std::fs::remove_file(&file);
    shown
}

async fn show(file: &Path, redis: Redis) -> Result<(), Box<dyn Error>> {
    let pool =
        SqlitePool::connect_with(SqliteConnectOptions::new().filename(file).create_if_missing(true)).await?;
    let table = "CREATE TABLE customer_order (id INTEGER PRIMARY KEY, customer TEXT NOT NULL)";
    sqlx::query(table).execute(&pool).await?;
    let (mails, mut mailed) = unbounded_channel::<String>();
    let outbox = Outbox::builder(pool.clone())
        .default_headers(keylane_web::event_headers)
        .state(mails)
        .handlers(handlers![confirm])
        .build()
        .await?;
    outbox.migrate().await?;
    let running = outbox.start().await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let (app, once) = service(Arc::new(Shop { pool: pool.clone(), outbox }), redis)?;
    let stop = CancellationToken::new();
    let server = axum::serve(listener, app).with_graceful_shutdown(stop.clone().cancelled_owned());
    let server = tokio::spawn(server.into_future());
    if std::env::args().any(|argument| argument == "--serve") {
        println!("listening on http://{address}/orders");
        terminated().await?;
    } else {
        send_orders(address).await?;
    }

    // Stop the server first, then the handlers that have no client, and the outbox last.
    stop.cancel();
    server.await??;
    once.drain().await;
    let orders: i64 = sqlx::query_scalar("SELECT count(*) FROM customer_order").fetch_one(&pool).await?;
    println!("the handler of the events has seen:");
    let mut seen = Vec::new();
    for _ in 0..orders {
        seen.push(mailed.recv().await.ok_or("no mail")?);
    }
    // Events of different customers run side by side.
    seen.sort();
    seen.iter().for_each(|mail| println!("{mail}"));
    println!("orders in the database: {orders}");
    running.shutdown().await;
    // The last connection takes the other files of SQLite away.
    pool.close().await;
    Ok(())
}
