//! Brokers that the consumer cannot reach. The broker of the tests is alone, so clusters are librdkafka's own.

use std::{env, time::Duration};

use keylane_consumer::{Consumer, ConsumerConfig, Running};
use rdkafka::{
    ClientConfig,
    mocking::{MockCluster, MockCoordinator},
    producer::{DefaultProducerContext, FutureProducer, FutureRecord},
    types::RDKafkaApiKey,
};
use tokio::{net::TcpListener, process::Command, time::sleep};

use crate::{
    log::Log,
    scene::{Script, reasons},
    stage::{bounded, config_at, skip_seconds, until},
};

const ALONE: &str = "KEYLANE_CONSUMER_TEST_ALONE";
const GROUP: &str = "shop";

type Cluster = MockCluster<'static, DefaultProducerContext>;

/// The client logs on threads of its own, so the test runs again in a process with a global subscriber, and without a
/// logger of the `log` crate. Returns the log in that process, and `None` once it has passed.
async fn alone(test: &str) -> Option<Log> {
    if env::var_os(ALONE).is_some() {
        let log = Log::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone());
        tracing::subscriber::set_global_default(subscriber.finish()).unwrap();
        return Some(log);
    }
    let mut command = Command::new(env::current_exe().unwrap());
    command.args([&format!("unreachable::{test}"), "--exact"]).env(ALONE, "1");
    let output = command.kill_on_drop(true).output().await.unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains(" 1 passed"), "{text}");
    None
}

async fn until_logged(log: &Log, text: &str) {
    let logged = tokio::time::timeout(Duration::from_secs(60), until(|| !log.lines_with(text).is_empty()));
    assert!(logged.await.is_ok(), "{text:?} is missing: {:#?}", log.lines_with(""));
}

/// Broker 1 coordinates the group. Each topic has one partition, led by the broker of its position, and one message.
async fn cluster(topics: &[&str]) -> Cluster {
    let cluster = MockCluster::new(topics.len().try_into().unwrap()).unwrap();
    // With later versions, it crashes on a partition without a leader.
    cluster.apiversion(RDKafkaApiKey::Fetch, Some(0), Some(11)).unwrap();
    cluster.coordinator(MockCoordinator::Group(GROUP.to_owned()), 1).unwrap();
    for (broker, topic) in (1..).zip(topics) {
        cluster.create_topic(topic, 1, 1).unwrap();
        cluster.partition_leader(topic, 0, Some(broker)).unwrap();
    }
    send(&cluster, topics).await;
    cluster
}

async fn send(cluster: &Cluster, topics: &[&str]) {
    let producer: FutureProducer =
        ClientConfig::new().set("bootstrap.servers", cluster.bootstrap_servers()).create().unwrap();
    for topic in topics {
        let record = FutureRecord::to(topic).key("key").payload(*topic);
        bounded(producer.send(record, None)).await.unwrap();
    }
}

/// The mock holds a member's second join until 1 s before its session ends. If it is then late, it expires the member and, unlike
/// Kafka, never responds. The client joins again only after `max.poll.interval.ms`, so that must be shorter than a test's wait.
fn impatient(brokers: String) -> ConsumerConfig {
    config_at(brokers, GROUP)
        .property("max.poll.interval.ms", "50000")
        .property("socket.connection.setup.timeout.ms", "1000")
        .property("topic.metadata.refresh.interval.ms", "500")
}

fn consume(config: ConsumerConfig, topics: &[&str]) -> (Running, Script) {
    let script = Script::accepting();
    let builder = Consumer::builder(config);
    let builder = topics.iter().fold(builder, |builder, topic| builder.topic(*topic, script.clone()));
    (builder.start().unwrap(), script)
}

fn topics_with_a_lag(running: &Running) -> Vec<String> {
    running.lag().into_iter().map(|lag| lag.topic).collect()
}

#[tokio::test]
async fn a_leader_that_stays_unreachable_is_a_stall() {
    const TOPICS: [&str; 4] = ["sound", "refusing", "silent", "leaderless"];
    let Some(log) = alone("a_leader_that_stays_unreachable_is_a_stall").await else { return };
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    #[cfg(feature = "metrics")]
    let _guard = metrics::set_default_local_recorder(&recorder);
    let cluster = cluster(&TOPICS).await;
    let (running, script) = consume(impatient(cluster.bootstrap_servers()), &TOPICS);
    until(|| script.handled().len() == 4 && running.lag().len() == 4).await;

    cluster.broker_down(2).unwrap();
    cluster.broker_round_trip_time(3, Duration::from_secs(3)).unwrap();
    cluster.broker_down(3).unwrap();
    cluster.broker_up(3).unwrap();
    cluster.partition_leader("leaderless", 0, None).unwrap();
    until(|| topics_with_a_lag(&running) == ["sound"]).await;
    assert_eq!(reasons(&running), [""; 0], "it may be a restart");
    skip_seconds(60).await;
    until(|| reasons(&running) == ["leader_unreachable"; 3]).await;
    assert!(running.health().ready, "a restart would not help");
    assert_eq!(log.lines_with("[ALERT]").len(), 3);
    assert_eq!(log.lines_with("available again"), [""; 0]);
    if cfg!(feature = "metrics") {
        let page = recorder.handle().render();
        let stalled =
            page.lines().filter(|line| line.contains("leader_unreachable") && !line.ends_with(" 0"));
        assert_eq!(stalled.count(), 3, "{page}");
    }

    cluster.broker_up(2).unwrap();
    cluster.broker_round_trip_time(3, Duration::ZERO).unwrap();
    cluster.partition_leader("leaderless", 0, Some(4)).unwrap();
    send(&cluster, &TOPICS).await;
    until(|| script.handled().len() == 8 && running.lag().len() == 4 && reasons(&running).is_empty()).await;
}

async fn lose(brokers: &[i32]) {
    let (log, _guard) = Log::begin();
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    #[cfg(feature = "metrics")]
    let _guard = metrics::set_default_local_recorder(&recorder);
    let is_exported = || {
        recorder.handle().render().lines().any(|line| line.contains("not_joined") && !line.ends_with(" 0"))
    };
    let cluster = cluster(&["unused", "orders"]).await;
    let config = impatient(cluster.bootstrap_servers()).property("session.timeout.ms", "6000");
    let config = config.property("max.poll.interval.ms", "12000");
    let (running, _) = consume(config, &["orders"]);
    until(|| running.health().ready).await;
    skip_seconds(120).await;

    brokers.iter().for_each(|broker| cluster.broker_down(*broker).unwrap());
    until(|| !running.health().ready).await;
    skip_seconds(50).await;
    assert_eq!(log.lines_with("not_joined"), [""; 0], "it may be a restart");
    skip_seconds(15).await;
    assert_eq!(log.lines_with("[ALERT] the consumer has not joined").len(), 1);
    assert_eq!(is_exported(), cfg!(feature = "metrics"));
    // If the leader is lost too, a report of the client during the skipped time makes that a stall as well.
    let mut reasons = reasons(&running);
    reasons.retain(|reason| reason != "leader_unreachable" || !brokers.contains(&2));
    assert_eq!(reasons, ["not_joined"]);

    brokers.iter().for_each(|broker| cluster.broker_up(*broker).unwrap());
    until_logged(&log, r#"a stall has ended topic=orders reason="not_joined""#).await;
    assert!(!is_exported());
}

#[tokio::test]
async fn a_lost_coordinator_is_a_stall() {
    lose(&[1]).await;
}

#[tokio::test]
async fn a_lost_cluster_is_a_stall() {
    lose(&[1, 2]).await;
}

#[tokio::test]
async fn a_broker_that_hands_over_before_it_stops_is_no_stall() {
    const TOPICS: [&str; 2] = ["stays", "moves"];
    let cluster = cluster(&TOPICS).await;
    let (running, script) = consume(impatient(cluster.bootstrap_servers()), &TOPICS);
    until(|| script.handled().len() == 2).await;
    cluster.partition_leader("moves", 0, Some(1)).unwrap();
    cluster.broker_down(2).unwrap();
    send(&cluster, &TOPICS).await;
    until(|| script.handled().len() == 4 && running.lag().len() == 2).await;
    skip_seconds(120).await;
    // The next report and the next review.
    sleep(Duration::from_secs(7)).await;
    assert_eq!((reasons(&running), running.lag().len()), (Vec::new(), 2));
}

#[tokio::test]
async fn a_broker_that_never_responds_is_logged_once() {
    let Some(log) = alone("a_broker_that_never_responds_is_logged_once").await else { return };
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let (_running, _) = consume(impatient(address.clone()), &["orders"]);
    let mut attempts = Vec::new();
    while attempts.len() < 4 {
        attempts.push(bounded(silent.accept()).await.unwrap());
    }
    until_logged(&log, "timed out").await;
    assert_eq!(log.lines_with(&address).len(), 1, "{:#?}", log.lines_with(""));
}

#[tokio::test]
async fn an_unreachable_coordinator_is_one_outage() {
    let Some(log) = alone("an_unreachable_coordinator_is_one_outage").await else { return };
    let cluster = cluster(&["one", "two"]).await;
    cluster.coordinator(MockCoordinator::Group(GROUP.to_owned()), 2).unwrap();
    cluster.broker_round_trip_time(2, Duration::from_secs(3)).unwrap();
    let (_running, _) = consume(impatient(cluster.bootstrap_servers()), &["one"]);
    until_logged(&log, "timed out").await;
    // Three reports, in each of which the other broker is connected.
    sleep(Duration::from_secs(16)).await;
    assert_eq!(log.lines_with("available again"), [""; 0]);
    cluster.broker_round_trip_time(2, Duration::ZERO).unwrap();
    until_logged(&log, "available again").await;
}

#[tokio::test]
async fn a_connection_that_the_broker_closes_routinely_is_no_warning() {
    const TOPICS: [&str; 2] = ["one", "two"];
    let Some(log) = alone("a_connection_that_the_broker_closes_routinely_is_no_warning").await else {
        return;
    };
    let cluster = cluster(&TOPICS).await;
    let config = config_at(cluster.bootstrap_servers(), GROUP).property("enable.sparse.connections", "false");
    let (_running, script) = consume(config.property("reconnect.backoff.ms", "1000"), &TOPICS[..1]);
    until(|| script.handled().len() == 1).await;
    // An earlier disconnect would look like a failed handshake.
    sleep(Duration::from_secs(3)).await;
    cluster.broker_down(2).unwrap();
    cluster.broker_up(2).unwrap();
    send(&cluster, &TOPICS).await;
    until(|| script.handled().len() == 2).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(log.lines_with("Disconnected"), [""; 0]);
}

#[tokio::test]
#[cfg(feature = "ssl")]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn missing_tls_or_sasl_is_logged() {
    let Some(log) = alone("missing_tls_or_sasl_is_logged").await else { return };
    let _shared = crate::away::BROKER.read().await;
    for (protocol, state) in [("plaintext", "APIVERSION_QUERY"), ("ssl", "UP")] {
        let config = crate::secure::signed_in(GROUP, "keylane").property("security.protocol", protocol);
        let (_running, _) = consume(config, &["orders"]);
        until_logged(&log, &format!("in state {state}): if this repeats, check security.protocol")).await;
    }
}
