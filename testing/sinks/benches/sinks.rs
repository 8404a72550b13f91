//! Each sink behind an in-memory outbox, versus its bare client with the same messages, acknowledgements, connections
//! and number of messages in flight: `cargo bench --package keylane-sink-tests [-- RECORDS]`.

#![allow(clippy::unwrap_used, clippy::print_stdout, missing_docs)]

use std::sync::{Arc, Mutex};

use futures::{StreamExt, future::join_all, stream};
use keylane::{GenericHandler, HandlerError, RawEvent, Record, RecordTypes, Registration};
use keylane_message::{Binding, Route};
use keylane_sink::{Broker, Connection, Outgoing};
use keylane_sink_tests::{Destination, TIMEOUT, Worker, handler, nats, rabbitmq, rocketmq};
use lapin::{
    BasicProperties,
    options::BasicPublishOptions,
    types::{AMQPValue, FieldTable},
};
use tokio::time::Instant;

/// The defaults of a sink.
const CONNECTIONS: usize = 4;
const IN_FLIGHT: usize = 500;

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

async fn compare<D: Destination, F>(records: &[Record], bare: fn(Route, Vec<Record>) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let throughput = |since: Instant| records.len() as f64 / since.elapsed().as_secs_f64();
    for run in ["warm-up", "run 1", "run 2"] {
        let to = D::create().await;
        let shares = records.chunks(records.len().div_ceil(CONNECTIONS));
        let clients: Vec<F> = shares.map(|share| bare(Route::to(to.target()), share.to_vec())).collect();
        let started = Instant::now();
        join_all(clients.into_iter().map(tokio::spawn)).await.into_iter().for_each(Result::unwrap);
        let client = throughput(started);

        let worker = Worker::start(handler(D::sink(TIMEOUT), [Route::to(D::create().await.target())])).await;
        worker.schedule(events(records.len())).await;
        let started = Instant::now();
        worker.until_backlog(0).await;
        let sink = throughput(started);
        worker.drain().await;
        println!(
            "{:<9}{run:<8} client {client:>7.0}/s  sink {sink:>7.0}/s  ratio {:.2}",
            D::SERVER,
            sink / client
        );
    }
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
    let records = std::mem::take(&mut *records.lock().unwrap());
    compare::<nats::Stream, _>(&records, bare_nats).await;
    compare::<rabbitmq::Queue, _>(&records, bare_rabbitmq).await;
    compare::<rocketmq::Topic, _>(&records, bare_rocketmq).await;
}
