//! Errors that the client reports during an outage neither pile up nor flood the log.

use std::{env, time::Duration};

use keylane_consumer::{Consumer, ConsumerConfig};
use tokio::{process::Command, time::sleep};

use crate::stage::Told;

const ALONE: &str = "KEYLANE_CONSUMER_TEST_ALONE";

/// rdkafka writes to the `log` crate, which discards everything unless there is a logger.
struct Printer;

impl ::log::Log for Printer {
    fn enabled(&self, metadata: &::log::Metadata<'_>) -> bool {
        metadata.level() <= ::log::Level::Info
    }

    #[expect(clippy::print_stdout, reason = "the test reads the output of this process")]
    fn log(&self, record: &::log::Record<'_>) {
        println!("{} {}", record.level(), record.args());
    }

    fn flush(&self) {}
}

/// The log of a consumer that runs for five seconds. Loggers are global, so the test runs again in a process of its own.
async fn log_of(test: &str, config: ConsumerConfig, has_dead_letters: bool) -> String {
    if env::var_os(ALONE).is_none() {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args([&format!("recovery::{test}"), "--exact", "--nocapture"]).env(ALONE, "1");
        return String::from_utf8(command.output().await.unwrap().stdout).unwrap();
    }
    ::log::set_logger(&Printer).unwrap();
    ::log::set_max_level(::log::LevelFilter::Info);
    let subscriber =
        tracing_subscriber::fmt().with_ansi(false).with_max_level(tracing::Level::DEBUG).finish();
    tracing::subscriber::set_global_default(subscriber).unwrap();
    let builder = Consumer::builder(config).topic("orders", Told::new(async |_| Ok(())).0);
    let _running = if has_dead_letters { builder.dead_letters("dead") } else { builder }.start().unwrap();
    sleep(Duration::from_secs(5)).await;
    std::process::exit(0)
}

fn refusing(brokers: u8) -> ConsumerConfig {
    ConsumerConfig::new(
        Vec::from_iter((1..=brokers).map(|host| format!("127.0.0.{host}:9"))).join(","),
        "shop",
    )
}

fn assert_logged_once_per_client(log: &str, cause: &str) {
    let lines = Vec::from_iter(
        log.lines().filter(|line| ["ERROR", "WARN", "INFO"].iter().any(|it| line.contains(it))),
    );
    assert!(
        lines.len() <= 6 && lines.iter().any(|line| line.contains(cause)),
        "{} lines: {lines:?}",
        lines.len()
    );
}

#[tokio::test]
async fn an_outage_is_logged_once_with_its_cause() {
    let log = log_of("an_outage_is_logged_once_with_its_cause", refusing(3), true).await;
    assert_logged_once_per_client(&log, "refused");
}

#[tokio::test]
#[cfg(feature = "ssl")]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_failed_sign_in_is_logged() {
    let _shared = crate::away::BROKER.read().await;
    let log = log_of("a_failed_sign_in_is_logged", crate::secure::signed_in("shop", "nobody"), true).await;
    assert_logged_once_per_client(&log, "SASL authentication error");
}

#[tokio::test]
async fn errors_are_taken_as_fast_as_the_client_reports_them() {
    let config = refusing(200).property("enable.sparse.connections", "false");
    let log = log_of("errors_are_taken_as_fast_as_the_client_reports_them", config, false).await;
    let taken = log
        .lines()
        .filter(|line| line.contains("BrokerTransportFailure") && line.contains("refused"))
        .count();
    assert!(taken >= 200, "{taken} errors were taken, but each broker has had at least one");
}
