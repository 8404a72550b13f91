//! The relay from PostgreSQL to a webhook, versus a bare HTTP client, through Squid, with a second host and beside silent ones:
//! `cargo bench --package keylane-sink-tests --bench webhooks [-- ROUNDS [silent]]`.

#![allow(clippy::unwrap_used, clippy::print_stdout, missing_docs)]

use std::{collections::HashSet, time::Duration};

use axum::{Router, body::Body, http::Request, routing::post};
use futures::{StreamExt, future::join_all, stream};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use keylane::{Config, Outbox, RawEvent, ScheduleOptions};
use keylane_message::Route;
use keylane_sink_tests::variable;
use keylane_webhook::{Secret, WebhookConfig, WebhookSink};
use sqlx::{PgPool, Postgres};
use tokio::{
    net::TcpListener,
    sync::mpsc::{UnboundedSender, unbounded_channel},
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

const DROP: &str = "DROP SCHEMA IF EXISTS webhook_bench CASCADE";

async fn execute(pool: &PgPool, sql: &'static str) -> u64 {
    sqlx::raw_sql(sql).execute(pool).await.unwrap().rows_affected()
}

fn sink_config() -> WebhookConfig {
    let secret = Secret::parse(&format!("whsec_{}", "A".repeat(32))).unwrap();
    let config = WebhookConfig::new().secret(secret).allow_http().allow_network("127.0.0.1".parse().unwrap());
    config.concurrency(CONCURRENCY)
}

/// An outbox with a backlog of these bodies, with a key per record.
async fn backlog(sink: WebhookSink, bodies: &[String]) -> (Outbox<Postgres>, PgPool) {
    let pool = PgPool::connect(&variable("KEYLANE_TEST_POSTGRES_URL")).await.unwrap();
    execute(&pool, DROP).await;
    execute(&pool, "CREATE SCHEMA webhook_bench").await;
    let sink = sink.registration("sink");
    let config: Config = serde_json::from_str(r#"{"schema": "webhook_bench"}"#).unwrap();
    let outbox = Outbox::builder(pool.clone()).config(config).handler(sink).build().await.unwrap();
    outbox.migrate().await.unwrap();
    let insert = sqlx::query(
        "INSERT INTO webhook_bench.outbox_record (event_id, partition_no, record_key, handler, record_type, payload)
         SELECT gen_random_uuid(), webhook_bench.outbox_partition_of(key), key, 'sink', 'order.placed', body::bytea
         FROM unnest($1::text[]) WITH ORDINALITY AS bodies (body, n), concat('key-', n) key",
    );
    insert.bind(bodies).execute(&pool).await.unwrap();
    execute(&pool, "ANALYZE webhook_bench.outbox_record").await;
    (outbox, pool)
}

/// Drains a backlog. All records take the route to the first URL.
async fn relayed(urls: &[String], bodies: &[String], proxy: Option<&str>) -> Duration {
    let sink = WebhookSink::new(proxy.into_iter().fold(sink_config(), WebhookConfig::proxy)).unwrap();
    let (outbox, pool) = backlog(urls.iter().map(Route::to).fold(sink, WebhookSink::route), bodies).await;
    let running = outbox.start().await.unwrap();
    let started = Instant::now();
    while execute(&pool, "SELECT id FROM webhook_bench.outbox_record ORDER BY id DESC LIMIT 1").await > 0 {
        assert!(started.elapsed() < Duration::from_secs(600), "stalled");
        sleep(Duration::from_millis(20)).await;
    }
    let elapsed = started.elapsed();
    running.shutdown().await;
    execute(&pool, DROP).await;
    elapsed
}

/// Starts an endpoint that reports each request, and responds unless it is silent. Returns its URL.
async fn reporting(arrivals: UnboundedSender<String>, is_silent: bool) -> String {
    let respond = move |body: String| {
        drop(arrivals.send(body));
        sleep(if is_silent { Duration::from_secs(3_600) } else { Duration::ZERO })
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, Router::new().route("/", post(respond))).into_future());
    url
}

/// The p90 of a sound host's waits, once each of these hosts, with five keys each, has timed out.
async fn beside_silent(hosts: usize) -> Duration {
    const TIMEOUT: Duration = Duration::from_secs(3);
    let ((to_silent, mut at_silent), (to_sound, mut at_sound)) = (unbounded_channel(), unbounded_channel());
    let silent = join_all((0..hosts).map(|_| reporting(to_silent.clone(), true))).await;
    let sound = reporting(to_sound, false).await;
    let route = Route::to_by(|record| String::from_utf8_lossy(&record.payload).into_owned());
    let sink = WebhookSink::new(sink_config().timeout(TIMEOUT)).unwrap().route(route);
    let (outbox, pool) = backlog(sink, &[&silent[..]; 5].concat()).await;
    let (running, mut called) = (outbox.start().await.unwrap(), HashSet::new());
    while called.len() < hosts {
        called.extend(at_silent.recv().await);
    }
    sleep(TIMEOUT).await;
    let mut waits = Vec::new();
    for _ in 0..20 {
        let (event, scheduled) = (RawEvent::new("order.placed", "sound", sound.clone()), Instant::now());
        outbox
            .transaction(async |tx| outbox.schedule_raw(tx, event, ScheduleOptions::new()).await)
            .await
            .unwrap();
        at_sound.recv().await;
        waits.push(scheduled.elapsed());
        sleep(Duration::from_millis(370)).await;
    }
    running.shutdown().await;
    execute(&pool, DROP).await;
    waits.sort_unstable();
    waits[17]
}

/// Prints the speed of the subject as a share of the baseline's. They take turns to go first.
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
    let (baseline, subject) =
        (summary(|times| times.0.as_secs_f64()), summary(|times| times.1.as_secs_f64()));
    println!("{name}: {ratio}, baseline {baseline} s, subject {subject} s");
}

#[tokio::main]
async fn main() {
    if std::env::args().any(|argument| argument == "silent") {
        for hosts in [20, 200] {
            compare(
                &format!("p90 beside {hosts} silent hosts / none"),
                || beside_silent(0),
                || beside_silent(hosts),
            )
            .await;
        }
        return;
    }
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
