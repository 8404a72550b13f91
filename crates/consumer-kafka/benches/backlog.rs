//! How a consumer works off a backlog, on the Kafka and PostgreSQL of `dev/services`: `cargo bench -p keylane-consumer`.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout, missing_docs)]

#[path = "../tests/consumer/broker.rs"]
#[expect(dead_code, reason = "shared with the tests")]
mod broker;

use std::{
    process::Command,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use keylane_consumer::{
    CircuitBreaker, Consumer, ConsumerConfig, HandlerError, Inbox, Message, MessageHandler, RecordTypes,
    TransactionalMessageHandler,
};
use keylane_testkit::kafka::{away::BROKER, clients, leaders, relay::Relay};
use rdkafka::producer::{FutureProducer, FutureRecord};
use sqlx::{PgConnection, PgPool, Postgres};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep},
};

const ROUNDS: usize = 3;
const CONCURRENCY: u32 = 32;
const KEYS: u32 = 1_000;
/// The messages behind the one that waits.
const BEHIND: u32 = 500_000;
const DUPLICATES: u32 = 50_000;
/// Of 10 kB each.
const COMPRESSED: u32 = 100_000;

struct Sleep(Duration, Arc<Semaphore>);

impl MessageHandler for Sleep {
    async fn handle(&self, _: &Message) -> Result<(), HandlerError> {
        sleep(self.0).await;
        self.1.add_permits(1);
        Ok(())
    }
}

async fn backlog(messages: u32, bytes: usize) -> String {
    let topic = broker::topic_of(3).await;
    let message = |number| (format!("key-{}", number % KEYS), format!("{number}"), "x".repeat(bytes));
    broker::send(&topic, (0..messages).map(message)).await;
    topic
}

/// The time from the first handled message to the last.
async fn consume(address: String, topic: &str, messages: u32, call: Duration) -> Duration {
    let handled = Arc::new(Semaphore::new(0));
    let config = ConsumerConfig::new(address, broker::unused_name()).concurrency(CONCURRENCY as usize);
    let running = Consumer::builder(config).topic(topic, Sleep(call, Arc::clone(&handled))).start().unwrap();
    drop(handled.acquire().await);
    let began = Instant::now();
    drop(handled.acquire_many(messages).await);
    let took = began.elapsed();
    running.shutdown().await;
    took
}

/// The backlog exceeds `max_ahead` and `queue_bytes`, so its partitions pause. Headers and framing count as excess.
async fn fetched_bytes() -> Vec<f64> {
    let (messages, bytes) = (60_000, 1_000);
    let (topic, mut ratios) = (backlog(messages, bytes).await, Vec::new());
    for _ in 0..ROUNDS {
        let relay = Arc::new(Relay::default());
        consume(Arc::clone(&relay).start().await, &topic, messages, Duration::from_millis(5)).await;
        ratios.push(relay.fetched.load(Relaxed) as f64 / (messages as usize * bytes) as f64);
    }
    ratios
}

/// The baseline is `CONCURRENCY` tasks that only make the calls.
async fn throughput() -> Vec<f64> {
    let (messages, call) = (32_000, Duration::from_millis(10));
    let (topic, mut ratios) = (backlog(messages, 100).await, Vec::new());
    for _ in 0..ROUNDS {
        let began = Instant::now();
        let calls = |_| async move {
            for _ in 0..messages / CONCURRENCY {
                sleep(call).await;
            }
        };
        (0..CONCURRENCY).map(calls).collect::<JoinSet<()>>().join_all().await;
        let baseline = began.elapsed();
        ratios.push(baseline.div_duration_f64(consume(broker::address(), &topic, messages, call).await));
    }
    ratios
}

/// Returns at once, so that the consumer's own cost is measured.
struct Count(Arc<Semaphore>);

impl MessageHandler for Count {
    async fn handle(&self, _: &Message) -> Result<(), HandlerError> {
        self.0.add_permits(1);
        Ok(())
    }

    fn record_types(&self) -> RecordTypes {
        RecordTypes::types(["order.placed"])
    }
}

/// Gets a single message, so no success ever shows that a failure should count.
struct Rare {
    fails: bool,
}

impl MessageHandler for Rare {
    async fn handle(&self, _: &Message) -> Result<(), HandlerError> {
        if self.fails { Err(HandlerError::new("rejected")) } else { Ok(()) }
    }
}

fn peak_kib() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).unwrap().parse().unwrap()
}

/// The numbers that this program prints when it gets these arguments.
fn in_new_process(arguments: &[&str]) -> Vec<f64> {
    let output = Command::new(std::env::current_exe().unwrap()).args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).split_whitespace().map(|number| number.parse().unwrap()).collect()
}

/// Prints the messages per second and the peak resident memory, for which it needs a process of its own.
async fn pass_first_message(topic: &str, fails: bool) {
    let (handled, group) = (Arc::new(Semaphore::new(0)), broker::unused_name());
    let config = ConsumerConfig::new(broker::address(), &group).circuit_breaker(CircuitBreaker::default());
    let builder = Consumer::builder(config).topic(topic, Count(Arc::clone(&handled)));
    let running = builder.topic(topic, Rare { fails }).start().unwrap();
    drop(handled.acquire().await);
    let began = Instant::now();
    drop(handled.acquire_many(BEHIND).await);
    let rate = f64::from(BEHIND) / began.elapsed().as_secs_f64();
    let peak = peak_kib();
    running.shutdown().await;
    assert_eq!(broker::committed(topic, &group).await == 0, fails);
    println!("{rate} {peak}");
}

/// The ratios of throughput and of memory. In the baseline, the first message succeeds.
async fn behind_a_waiting_message() -> (Vec<f64>, Vec<f64>) {
    const CHUNK: u32 = 50_000;
    let topic = broker::topic_of(1).await;
    broker::send_raw(&topic, &[], Some("rare")).await;
    let message = |number| (format!("key-{}", number % KEYS), format!("{number}"), "x".repeat(100));
    // The producer's queue does not take all of them.
    for first in (0..BEHIND).step_by(CHUNK as usize) {
        broker::send(&topic, (first..first + CHUNK).map(message)).await;
    }
    let measure = |outcome| in_new_process(&["--first", outcome, &topic]);
    let round = |_| {
        let (baseline, waiting) = (measure("succeeds"), measure("fails"));
        (waiting[0] / baseline[0], waiting[1] / baseline[1])
    };
    (0..ROUNDS).map(round).unzip()
}

impl TransactionalMessageHandler<Postgres> for Count {
    async fn handle(&self, _: &mut PgConnection, message: &Message) -> Result<(), HandlerError> {
        self.0.add_permits(1);
        if message.offset() == 0 { Err(HandlerError::unavailable(Duration::from_secs(600))) } else { Ok(()) }
    }
}

/// The duplicates per second that a restart skips before it reaches a new message: singly, and in batches of 100.
async fn skipped_duplicates() -> (Vec<f64>, Vec<f64>) {
    let (topic, group) = (broker::topic_of(1).await, broker::unused_name());
    let pool = PgPool::connect(&keylane_testkit::url("KEYLANE_TEST_POSTGRES_URL")).await.unwrap();
    let inbox = Inbox::builder(pool.clone()).table_prefix("keylane_bench_inbox_").build().unwrap();
    inbox.migrate().await.unwrap();
    broker::send_raw(&topic, &[], Some("waits")).await;
    let mut numbers = 0_u32..;
    let mut restart = async |new: u32, batch_size: usize| {
        let message = |number| (format!("key-{}", number % KEYS), format!("{number}"), "x".repeat(100));
        broker::send(&topic, numbers.by_ref().take(new as usize).map(message)).await;
        let calls = Arc::new(Semaphore::new(0));
        let config =
            ConsumerConfig::new(broker::address(), &group).circuit_breaker(CircuitBreaker::default());
        let builder = Consumer::builder(config.batch_size(batch_size));
        let running =
            builder.transactional(&topic, inbox.clone(), Count(Arc::clone(&calls))).start().unwrap();
        drop(calls.acquire().await);
        let began = Instant::now();
        let consumed =
            "SELECT count(*) FROM keylane_bench_inbox_message WHERE consumer_group = $1 AND event_id = $2";
        let last = (numbers.start - 1).to_string();
        drop(calls.acquire_many(new).await);
        while sqlx::query_scalar::<_, i64>(consumed).bind(&group).bind(&last).fetch_one(&pool).await.unwrap()
            == 0
        {
            sleep(Duration::from_millis(20)).await;
        }
        let rate = f64::from(DUPLICATES) / began.elapsed().as_secs_f64();
        running.shutdown().await;
        rate
    };
    restart(DUPLICATES, 100).await;
    let mut rates = Vec::new();
    for _ in 0..ROUNDS {
        rates.push((restart(1, 1).await, restart(1, 100).await));
    }
    sqlx::raw_sql("DROP TABLE keylane_bench_inbox_message, keylane_bench_inbox_meta")
        .execute(&pool)
        .await
        .unwrap();
    rates.into_iter().unzip()
}

/// The peak resident MiB for a backlog on 24 partitions, which zstd compresses to a tenth.
async fn compressed_backlog() -> Vec<f64> {
    let topic = broker::topic_of(24).await;
    let producer: FutureProducer =
        broker::client().set("compression.type", "zstd").set("linger.ms", "100").create().unwrap();
    let (mut payload, mut sent) = (vec![0; 10_000], Vec::new());
    for number in 0..COMPRESSED {
        fastrand::fill(&mut payload[..1_000]);
        let key = (number % KEYS).to_string();
        let record = FutureRecord::to(&topic).key(&key).payload(&payload);
        sent.push(producer.send_result(record).map_err(|(error, _)| error).unwrap());
    }
    for sent in sent {
        sent.await.unwrap().unwrap();
    }
    (0..ROUNDS).map(|_| in_new_process(&["--compressed", &topic])[0] / 1024.0).collect()
}

fn report(name: &str, mut ratios: Vec<f64>) {
    ratios.sort_by(f64::total_cmp);
    println!("{name}: {:.2} ({:.2} to {:.2})", ratios[ROUNDS / 2], ratios[0], ratios[ROUNDS - 1]);
}

#[tokio::main]
async fn main() {
    if let [_, flag, outcome, topic] = &*Vec::from_iter(std::env::args())
        && flag == "--first"
    {
        return pass_first_message(topic, outcome == "fails").await;
    }
    if let [_, flag, topic] = &*Vec::from_iter(std::env::args())
        && flag == "--compressed"
    {
        consume(broker::address(), topic, COMPRESSED, Duration::from_millis(2)).await;
        return println!("{}", peak_kib());
    }
    // `cargo test --all-targets` runs this program too, without the flag.
    if std::env::args().any(|argument| argument == "--bench") {
        let _shared = BROKER.read().await;
        report("bytes fetched / payload bytes of the backlog", fetched_bytes().await);
        report("throughput / what the concurrency permits", throughput().await);
        let (throughput, memory) = behind_a_waiting_message().await;
        report("throughput behind a waiting message / without it", throughput);
        report("peak memory behind a waiting message / without it", memory);
        let (singly, batched) = skipped_duplicates().await;
        report(
            "duplicates skipped in batches / singly",
            batched.iter().zip(&singly).map(|(fast, slow)| fast / slow).collect(),
        );
        report("duplicates skipped per second, singly", singly);
        report("duplicates skipped per second, in batches", batched);
        report("peak MiB with a compressed backlog", compressed_backlog().await);
    }
}
