//! Errors that the client reports during an outage neither pile up nor flood the log.

use std::{env, process::Stdio, time::Duration};

use keylane_consumer::{Consumer, ConsumerConfig};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
    time::sleep,
};

use crate::stage::Told;

const ALONE: &str = "KEYLANE_CONSUMER_TEST_ALONE";
const OF_CONSUMER: &str = r#"client="consumer""#;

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

/// The log of a consumer, until it has met this cause so many times. Loggers are global, so the test runs again in a process of
/// its own. Each line begins with the seconds since its start.
async fn log_of(test: &str, config: ConsumerConfig, cause: &str, times: usize) -> String {
    if env::var_os(ALONE).is_none() {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args([&format!("recovery::{test}"), "--exact", "--nocapture"]).env(ALONE, "1");
        let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let (mut output, mut log) = (BufReader::new(child.stdout.take().unwrap()), String::new());
        while log.matches(cause).count() < times {
            assert_ne!(output.read_line(&mut log).await.unwrap(), 0, "{log}");
        }
        return log;
    }
    ::log::set_logger(&Printer).unwrap();
    ::log::set_max_level(::log::LevelFilter::Info);
    let subscriber = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_timer(tracing_subscriber::fmt::time::uptime())
        .with_max_level(tracing::Level::DEBUG)
        .finish();
    tracing::subscriber::set_global_default(subscriber).unwrap();
    let builder = Consumer::builder(config).topic("orders", Told::new(async |_| Ok(())).0);
    let _running = builder.dead_letters("dead").start().unwrap();
    sleep(Duration::from_secs(120)).await;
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
    let log = log_of("an_outage_is_logged_once_with_its_cause", refusing(3), "refused", 60).await;
    assert_logged_once_per_client(&log, "refused");
}

#[tokio::test]
#[cfg(feature = "ssl")]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_failed_sign_in_is_logged() {
    let _shared = crate::away::BROKER.read().await;
    let log = log_of(
        "a_failed_sign_in_is_logged",
        crate::secure::signed_in("shop", "nobody"),
        "SASL authentication error",
        12,
    )
    .await;
    assert_logged_once_per_client(&log, "SASL authentication error");
}

#[tokio::test]
async fn errors_are_taken_as_fast_as_the_client_reports_them() {
    let config = refusing(20).property("enable.sparse.connections", "false");
    let log = log_of("errors_are_taken_as_fast_as_the_client_reports_them", config, OF_CONSUMER, 100).await;
    let seconds = |line: &str| line.split_once("s ")?.0.trim().parse::<f64>().ok();
    let times = Vec::from_iter(log.lines().filter(|line| line.contains(OF_CONSUMER)).filter_map(seconds));
    assert!(
        times.windows(3).any(|three| three[2] - three[0] < 0.1),
        "at most one per turn of 50 ms: {times:?}"
    );
}
