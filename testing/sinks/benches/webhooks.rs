//! The relay from PostgreSQL to a webhook, versus a bare HTTP client, through Squid and with a second host:
//! `cargo bench --package keylane-sink-tests --bench webhooks [-- ROUNDS]`.

#![allow(clippy::unwrap_used, clippy::print_stdout, missing_docs)]

use std::time::Duration;

use axum::{Router, body::Body, http::Request, routing::post};
use futures::{StreamExt, stream};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use keylane::{Config, Outbox};
use keylane_message::Route;
use keylane_sink_tests::variable;
use keylane_webhook::{Secret, WebhookConfig, WebhookSink};
use sqlx::PgPool;
use tokio::{
    net::TcpListener,
    time::{Instant, sleep},
};

/// The default of the sink.
const CONCURRENCY: usize = 32;

/// Starts an endpoint that responds after as many milliseconds as the body says. Returns its URL.
async fn endpoint() -> String {
    let respond = async |body: String| sleep(Duration::from_millis(body.trim().parse().unwrap())).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, Router::new().route("/", post(respond))).into_future());
    url
}

fn bodies(count: usize, millis: fn(usize) -> u64) -> Vec<String> {
    (0..count).map(|number| format!("{:300}", millis(number))).collect()
}

async fn bare(url: &str, bodies: &[String]) -> Duration {
    let (client, started) = (Client::builder(TokioExecutor::new()).build_http(), Instant::now());
    let send = async |body: &String| {
        let request = Request::post(url).body(Body::from(body.clone())).unwrap();
        assert!(client.request(request).await.unwrap().status().is_success());
    };
    stream::iter(bodies).for_each_concurrent(CONCURRENCY, send).await;
    started.elapsed()
}

/// Drains a backlog with a key per record. All records take the route to the first URL.
async fn relayed(urls: &[String], bodies: &[String], proxy: Option<&str>) -> Duration {
    const DROP: &str = "DROP SCHEMA IF EXISTS webhook_bench CASCADE";
    let pool = PgPool::connect(&variable("KEYLANE_TEST_POSTGRES_URL")).await.unwrap();
    let execute = async |sql: &'static str| sqlx::raw_sql(sql).execute(&pool).await.unwrap().rows_affected();
    execute(DROP).await;
    execute("CREATE SCHEMA webhook_bench").await;
    let secret = Secret::parse(&format!("whsec_{}", "A".repeat(32))).unwrap();
    let config = WebhookConfig::new().secret(secret).allow_http().allow_network("127.0.0.1".parse().unwrap());
    let config = proxy.into_iter().fold(config, WebhookConfig::proxy);
    let sink = WebhookSink::new(config.concurrency(CONCURRENCY)).unwrap();
    let sink = urls.iter().map(Route::to).fold(sink, WebhookSink::route).registration("sink");
    let config: Config = serde_json::from_str(r#"{"schema": "webhook_bench"}"#).unwrap();
    let outbox = Outbox::builder(pool.clone()).config(config).handler(sink).build().await.unwrap();
    outbox.migrate().await.unwrap();
    let insert = sqlx::query(
        "INSERT INTO webhook_bench.outbox_record (event_id, partition_no, record_key, handler, record_type, payload)
         SELECT gen_random_uuid(), webhook_bench.outbox_partition_of(key), key, 'sink', 'order.placed', body::bytea
         FROM unnest($1::text[]) WITH ORDINALITY AS bodies (body, n), concat('key-', n) key",
    );
    insert.bind(bodies).execute(&pool).await.unwrap();
    execute("ANALYZE webhook_bench.outbox_record").await;

    let running = outbox.start().await.unwrap();
    let started = Instant::now();
    while execute("SELECT id FROM webhook_bench.outbox_record ORDER BY id DESC LIMIT 1").await > 0 {
        assert!(started.elapsed() < Duration::from_secs(600), "stalled");
        sleep(Duration::from_millis(20)).await;
    }
    let elapsed = started.elapsed();
    running.shutdown().await;
    execute(DROP).await;
    elapsed
}

/// Prints the throughput of the subject as a share of the baseline's. They take turns to go first.
async fn compare(name: &str, baseline: impl AsyncFn() -> Duration, subject: impl AsyncFn() -> Duration) {
    let rounds: usize = std::env::args().find_map(|argument| argument.parse().ok()).unwrap_or(5).max(1);
    let mut times = Vec::new();
    for round in 0..rounds {
        times.push(match round % 2 {
            0 => (baseline().await, subject().await),
            _ => {
                let subject = subject().await;
                (baseline().await, subject)
            }
        });
    }
    let summary = |value: fn(&(Duration, Duration)) -> f64| {
        let mut values = Vec::from_iter(times.iter().map(value));
        values.sort_by(f64::total_cmp);
        format!("{:.2} ({:.2}-{:.2})", values[rounds / 2], values[0], values[rounds - 1])
    };
    let ratio = summary(|(baseline, subject)| baseline.div_duration_f64(*subject));
    println!("{name}: {ratio}, baseline {} s", summary(|(baseline, _)| baseline.as_secs_f64()));
}

#[tokio::main]
async fn main() {
    let urls = [endpoint().await, endpoint().await];
    let prompt = bodies(8_000, |_| 20);
    compare("20 ms, relay / bare client", || bare(&urls[0], &prompt), || relayed(&urls[..1], &prompt, None))
        .await;
    let squid = variable("KEYLANE_TEST_SQUID_URL");
    compare(
        "20 ms, proxy / direct",
        || relayed(&urls[..1], &prompt, None),
        || relayed(&urls[..1], &prompt, Some(&squid)),
    )
    .await;
    let mixed = bodies(2_000, |number| if number % 100 == 50 { 5_000 } else { 150 });
    compare(
        "150 ms and 1% of 5 s, two routes / one",
        || relayed(&urls[..1], &mixed, None),
        || relayed(&urls, &mixed, None),
    )
    .await;
}
