//! Each sink versus its bare client, with the same messages, acknowledgements, connections and number of messages in
//! flight: `cargo bench --package keylane-sink-tests --bench sinks [-- [RECORDS] [BROKER...]]`.

#![allow(clippy::unwrap_used, clippy::print_stdout, missing_docs)]

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{StreamExt, future::join_all, stream};
use keylane::{
    Config, GenericHandler, HandlerError, Outbox, RawEvent, Record, RecordTypes, Registration,
    handler::GenericBatchHandler,
};
use keylane_message::{Binding, Route};
use keylane_sink::{Broker, BrokerSink, Connection, Outgoing, SinkConfig};
use keylane_sink_tests::{Destination, TIMEOUT, Worker, nats, rabbitmq, rocketmq, variable};
use lapin::{
    BasicProperties,
    options::BasicPublishOptions,
    types::{AMQPValue, FieldTable},
};
use sqlx::PgPool;
use tokio::time::Instant;

/// The defaults of a sink.
const CONNECTIONS: usize = 4;
const IN_FLIGHT: usize = 500;
/// After one round of warm-up.
const ROUNDS: usize = 5;

fn events(count: usize) -> impl Iterator<Item = RawEvent> {
    (0..count).map(|n| RawEvent::new("order.placed", format!("key-{}", n % 10_000), format!("\"{n:0298}\"")))
}

/// Collects records for the bare clients.
struct Collect(Arc<Mutex<Vec<Record>>>);

impl GenericHandler for Collect {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        self.0.lock().unwrap().push(record.clone());
        Ok(())
    }
}

async fn bare_nats(route: Route, records: Vec<Record>) {
    let (client, route) = (&nats::client().await, &route);
    let send = |record: Record| async move {
        let message = route.message(&record, "/keylane", Binding::Nats);
        let mut headers = async_nats::HeaderMap::new();
        message.headers.iter().for_each(|(name, value)| headers.insert(&**name, &**value));
        headers.insert("Nats-Msg-Id", format!("{}:{}", record.delivery.event_id, message.target));
        let ack =
            client.request_with_headers(message.target.to_string(), headers, message.body.to_vec().into());
        assert!(ack.await.unwrap().payload.starts_with(b"{\"stream\""));
    };
    stream::iter(records).for_each_concurrent(IN_FLIGHT, send).await;
}

async fn bare_rabbitmq(route: Route, records: Vec<Record>) {
    let (channel, route) = (&rabbitmq::channel().await, &route);
    channel.confirm_select(Default::default()).await.unwrap();
    let send = |record: Record| async move {
        let message = route.message(&record, "/keylane", Binding::Amqp);
        let mut headers = FieldTable::default();
        for (name, value) in &message.headers {
            headers.insert((**name).into(), AMQPValue::LongString(value.as_bytes().into()));
        }
        let properties = BasicProperties::default().with_delivery_mode(2).with_headers(headers);
        let options = BasicPublishOptions { mandatory: true, immediate: false };
        let sent = channel.basic_publish(
            (*message.target).into(),
            (*message.key).into(),
            options,
            &message.body,
            properties,
        );
        assert!(sent.await.unwrap().await.unwrap().is_ack());
    };
    stream::iter(records).for_each_concurrent(IN_FLIGHT, send).await;
}

/// This sink has no third-party client, so the baseline is its own gRPC connection.
async fn bare_rocketmq(route: Route, records: Vec<Record>) {
    let mut connection = rocketmq::broker().connect().await.unwrap();
    for chunk in records.chunks(IN_FLIGHT) {
        let mut left: Vec<_> = chunk
            .iter()
            .map(|record| Outgoing::new(record, route.message(record, "/keylane", Binding::RocketMq)))
            .collect();
        // A busy broker sheds load.
        for _ in 0..20 {
            let mut results = connection.publish(&left, Instant::now() + TIMEOUT).await.into_iter();
            left.retain(|_| results.next().unwrap().is_err());
        }
        assert!(left.is_empty());
    }
}

/// Calls the sink as a worker would, without a database.
async fn sink_alone(sink: Arc<impl GenericBatchHandler>, records: Vec<Record>) {
    for chunk in records.chunks(IN_FLIGHT) {
        let mut left: Vec<_> = chunk.iter().collect();
        for attempt in 0.. {
            let mut results = sink.handle(&left).await.into_iter();
            left.retain(|_| results.next().unwrap().is_err());
            if left.is_empty() {
                break;
            }
            assert!(attempt < 20);
        }
    }
}

/// Sends an equal share of the records on each connection.
async fn timed<F>(records: &[Record], send: impl Fn(Vec<Record>) -> F) -> Duration
where
    F: Future<Output = ()> + Send + 'static,
{
    let shares = records.chunks(records.len().div_ceil(CONNECTIONS));
    let senders: Vec<F> = shares.map(|share| send(share.to_vec())).collect();
    let started = Instant::now();
    join_all(senders.into_iter().map(tokio::spawn)).await.into_iter().for_each(Result::unwrap);
    started.elapsed()
}

/// Drains a backlog of the records from PostgreSQL, with the relay's defaults.
async fn relayed(records: &[Record], sink: Registration) -> Duration {
    const DROP: &str = "DROP SCHEMA IF EXISTS sink_bench CASCADE";
    let pool = PgPool::connect(&variable("KEYLANE_TEST_POSTGRES_URL")).await.unwrap();
    let execute = async |sql: &'static str| sqlx::raw_sql(sql).execute(&pool).await.unwrap().rows_affected();
    execute(DROP).await;
    execute("CREATE SCHEMA sink_bench").await;
    let config = r#"{"schema": "sink_bench", "delivery": {"max_in_flight": 16000, "batch_size": 2000}}"#;
    let config: Config = serde_json::from_str(config).unwrap();
    let outbox = Outbox::builder(pool.clone()).config(config).handler(sink).build().await.unwrap();
    outbox.migrate().await.unwrap();
    let insert = sqlx::query(
        "INSERT INTO sink_bench.outbox_record (event_id, partition_no, record_key, handler, record_type, payload, headers)
         SELECT gen_random_uuid(), sink_bench.outbox_partition_of(key), key, 'sink', 'order.placed', $2, $3
         FROM generate_series(1, $1) n, concat('key-', n % 10000) key",
    );
    let headers = serde_json::to_string(&records[0].delivery.headers).unwrap();
    insert
        .bind(records.len() as i64)
        .bind(&records[0].payload[..])
        .bind(headers)
        .execute(&pool)
        .await
        .unwrap();
    execute("ANALYZE sink_bench.outbox_record").await;

    let running = outbox.start().await.unwrap();
    let started = Instant::now();
    while execute("SELECT id FROM sink_bench.outbox_record ORDER BY id DESC LIMIT 1").await > 0 {
        assert!(started.elapsed() < Duration::from_secs(600), "stalled");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let elapsed = started.elapsed();
    running.shutdown().await;
    execute(DROP).await;
    elapsed
}

async fn compare<D: Destination, B: Broker, F>(
    records: &[Record],
    broker: fn() -> B,
    bare: fn(Route, Vec<Record>) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let named: Vec<_> =
        std::env::args().skip(1).filter(|word| word.starts_with(char::is_alphabetic)).collect();
    if !named.is_empty() && !named.iter().any(|name| name == B::NAME) {
        return;
    }
    let mut rounds = [[0.0; 3]; ROUNDS + 1];
    for (round, rates) in rounds.iter_mut().enumerate() {
        for subject in (round..round + 3).map(|turn| turn % 3) {
            let to = D::create().await;
            let route = || Route::to(to.target());
            let sink = BrokerSink::new(broker(), SinkConfig::default()).unwrap().route(route());
            let elapsed = match subject {
                0 => timed(records, |share| bare(route(), share)).await,
                1 => {
                    let sink = Arc::new(sink);
                    timed(records, |share| sink_alone(Arc::clone(&sink), share)).await
                }
                _ => relayed(records, sink.registration("sink")).await,
            };
            rates[subject] = records.len() as f64 / elapsed.as_secs_f64();
            to.discard().await;
        }
    }
    let summary = |digits: usize, value: fn(&[f64; 3]) -> f64| {
        let mut values: Vec<_> = rounds[1..].iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        format!("{:.digits$} ({:.digits$}-{:.digits$})", values[ROUNDS / 2], values[0], values[ROUNDS - 1])
    };
    println!(
        "{:<9} client {} messages/s, sink / client {}, from PostgreSQL / client {}",
        B::NAME,
        summary(0, |[client, ..]| *client),
        summary(2, |[client, sink, _]| sink / client),
        summary(2, |[client, _, relay]| relay / client),
    );
}

#[tokio::main]
async fn main() {
    let count = std::env::args().find_map(|argument| argument.parse().ok()).unwrap_or(50_000);
    let records = Arc::default();
    let worker =
        Worker::start(Registration::generic("collect", RecordTypes::all(), Collect(Arc::clone(&records))))
            .await;
    worker.schedule(events(count)).await;
    worker.drain().await;
    let mut records = std::mem::take(&mut *records.lock().unwrap());
    // The order of scheduling, in which the keys of a batch are distinct.
    records.sort_by(|a, b| a.payload.cmp(&b.payload));
    compare::<nats::Stream, _, _>(&records, nats::broker, bare_nats).await;
    compare::<rabbitmq::Queue, _, _>(&records, rabbitmq::broker, bare_rabbitmq).await;
    compare::<rocketmq::Topic, _, _>(&records, rocketmq::broker, bare_rocketmq).await;
}
