//! What all sinks do with their settings, without a server.

use std::time::Duration;

use keylane::{Config, Outbox, Registration, memory::MemoryPool};
use keylane_kafka::{KafkaConfig, KafkaSink};
use keylane_message::Route;
use keylane_nats::{Nats, NatsSink, SinkConfig};
use keylane_sink_tests::handler;
use keylane_webhook::{WebhookConfig, WebhookSink};

fn sink(kind: &str, time: Duration) -> Registration {
    let routes = [Route::to("orders")];
    match kind {
        "kafka" => handler(KafkaSink::new(KafkaConfig::new("127.0.0.1:1").patience(time)).unwrap(), routes),
        "webhook" => handler(
            WebhookSink::new(WebhookConfig::new().unsigned().allow_http().timeout(time)).unwrap(),
            routes,
        ),
        _ => handler(
            NatsSink::new(Nats::new("127.0.0.1:1").unwrap(), SinkConfig::default().timeout(time)).unwrap(),
            routes,
        ),
    }
}

async fn build(sink: Registration, handover: Option<u64>) -> Result<(), String> {
    let mut config = Config::default();
    config.cluster.handover_timeout = handover.map_or(config.cluster.handover_timeout, Duration::from_secs);
    Outbox::builder(MemoryPool::new())
        .config(config)
        .handler(sink)
        .build()
        .await
        .map(drop)
        .map_err(|error| error.to_string())
}

/// Each sink at the end of its documented range.
#[tokio::test]
async fn a_long_timeout_is_named_with_two_remedies_that_work() {
    for (kind, setting, longest, handover, lower) in [
        ("kafka", "patience", 300, 615, 22_500),
        ("webhook", "timeout", 300, 615, 22_500),
        ("nats", "timeout", 600, 2415, 11_250),
    ] {
        let (longest, lower) = (Duration::from_secs(longest), Duration::from_millis(lower));
        let error = build(sink(kind, longest), None).await.unwrap_err();
        for part in [
            format!("{setting} of {longest:?}"),
            format!("raise that to {handover}s, or lower {setting} to {lower:?}"),
        ] {
            assert!(error.contains(&part), "{part}: {error}");
        }
        build(sink(kind, longest), Some(handover)).await.unwrap();
        build(sink(kind, lower), None).await.unwrap();
    }
}

#[test]
fn months_are_not_mistaken_for_minutes() {
    let errors = [
        serde_json::from_str::<KafkaConfig>(r#"{"brokers": "b", "retry_after": "5M"}"#).err(),
        serde_json::from_str::<WebhookConfig>(r#"{"retry_after": "5M"}"#).err(),
        serde_json::from_str::<SinkConfig>(r#"{"retry_after": "5M"}"#).err(),
    ];
    assert!(
        errors
            .iter()
            .all(|error| error.as_ref().is_some_and(|error| error.to_string().contains("ambiguous"))),
        "{errors:?}"
    );
    assert!(serde_json::from_str::<WebhookConfig>(r#"{"retry_after": null}"#).is_ok());
}
