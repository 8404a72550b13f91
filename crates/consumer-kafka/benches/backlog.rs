//! How a consumer works off a backlog, on the broker of `dev/services`: `cargo bench -p keylane-consumer`.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout, missing_docs)]

#[path = "../tests/consumer/broker.rs"]
#[expect(dead_code, reason = "shared with the tests")]
mod broker;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use keylane_consumer::{Consumer, ConsumerConfig, HandlerError, Message, MessageHandler};
use keylane_testkit::kafka::{away::BROKER, clients, leaders, relay::Relay};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep},
};

const ROUNDS: usize = 3;
const CONCURRENCY: u32 = 32;
const KEYS: u32 = 1_000;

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

fn report(name: &str, mut ratios: Vec<f64>) {
    ratios.sort_by(f64::total_cmp);
    println!("{name}: {:.2} ({:.2} to {:.2})", ratios[ROUNDS / 2], ratios[0], ratios[ROUNDS - 1]);
}

#[tokio::main]
async fn main() {
    // `cargo test --all-targets` runs this program too, without the flag.
    if std::env::args().any(|argument| argument == "--bench") {
        let _shared = BROKER.read().await;
        report("bytes fetched / payload bytes of the backlog", fetched_bytes().await);
        report("throughput / what the concurrency permits", throughput().await);
    }
}
