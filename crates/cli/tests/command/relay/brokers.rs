//! Routes to NATS, RabbitMQ and RocketMQ.

use std::time::Duration;

use keylane_sink_tests::{Destination, assert_complete, nats, rabbitmq, rocketmq, shared, variable};
use sqlx::{Connection, PgConnection};

use super::{
    check::{bad, check},
    process::Settings,
    stage::Producer,
};
use crate::keylane::{File, on_postgres};

/// Checks the settings and relays over TLS.
async fn relay_to<D: Destination>(broker_url: String) {
    let (name, _lock, to) = (D::SERVER, shared(D::SERVER).await, D::create().await);
    let ca_file = variable(&format!("KEYLANE_TEST_{}_CA", name.to_uppercase()));
    on_postgres(&format!("relay_{name}"), async |url| {
        let settings = |target: &str| {
            format!(
                "[relay]
                database_url = '{url}'
                health = '127.0.0.1:0'
                log = 'json'
                route = [{{ to = '{name}:{target}' }}]
                {name} = {{ url = '{broker_url}', user = 'keylane', password = 'keylane', tls.ca_file = '{ca_file}' }}"
            )
        };
        let file = Settings::new(name, &settings(&to.target()));
        file.printed(&["migrate"]).await;
        let report = file.printed(&["relay", "--check"]).await;
        assert!(report.contains(&format!("1 to {name}")) && !report.contains("warn"), "{report}");
        let (code, report) = check(&format!("{name}-missing"), &settings("missing")).await;
        assert!(code == Some(1) && bad(&report).contains("missing"), "{report}");

        Producer::connect(url).await.schedule("order.placed", 5, 0, 10).await;
        let relay = file.start().await;
        let mut database = PgConnection::connect(url).await.unwrap();
        for _ in 0..600 {
            if sqlx::query("SELECT 1 FROM outbox_record").fetch_optional(&mut database).await.unwrap().is_none() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        relay.signal("TERM").await;
        assert_eq!(relay.ended().await, Some(0));
        assert_complete(&to.read().await, 5, 10);
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn records_reach_nats() {
    relay_to::<nats::Stream>(format!("tls://{}", variable("KEYLANE_TEST_NATS"))).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn records_reach_rabbitmq() {
    relay_to::<rabbitmq::Queue>(variable("KEYLANE_TEST_RABBITMQ_TLS_URL")).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn records_reach_rocketmq() {
    relay_to::<rocketmq::Topic>(format!("https://{}", variable("KEYLANE_TEST_ROCKETMQ"))).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn mistakes_name_their_setting_and_no_secret() {
    let (file, server) = (File::new("broker-mistakes"), variable("KEYLANE_TEST_NATS"));
    let nats = |keys: &str| format!("nats.url = '{server}'\n{keys}");
    for (route, table, cause) in [
        ("to = 'nats:a'", String::new(), "no table [relay.nats]"),
        ("to = 'nats:a.*'", nats(""), "wildcard"),
        ("to = 'nats:a', dead_letters = 'b'", nats(""), "same broker"),
        ("to = 'nats:a'", nats("nats.password = 'hunter2'"), "both user and password"),
        ("to = 'nats:a'", nats("nats.concurrency = 0"), "relay.nats.concurrency: 0 is out of range"),
        ("to = 'nats:a'", nats("nats.tls.ca_file = 'missing.pem'"), "missing.pem"),
        ("to = 'nats:a'", format!("nats.url = 'nats://ann:hunter2@{server}'"), "contains credentials"),
        ("to = 'rabbitmq:a'", "rabbitmq.url = 'hunter2'".to_owned(), "relay.rabbitmq.url"),
        ("to = 'rocketmq:a'", "rocketmq.url = 'hunter2'".to_owned(), "relay.rocketmq.url"),
    ] {
        let text = format!("[relay]\ndatabase_url = '{}'\nroute = [{{ {route} }}]\n{table}", file.url());
        let (code, report) = check("broker-mistakes", &text).await;
        assert!(
            code == Some(1) && report.contains(cause) && !report.contains("hunter2"),
            "{cause}: {report}"
        );
    }
}
