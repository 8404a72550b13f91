//! TLS, passwords and rights, on the broker's listener that asks for them.

use std::{
    error::Error,
    time::{Duration, UNIX_EPOCH},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use keylane_consumer::{Consumer, ConsumerConfig, HandlerError, OAuthToken};
use keylane_kafka::{Event, KafkaConfig, KafkaProducer};

use crate::{
    away::BROKER,
    broker,
    stage::{Seen, Told, bounded, take},
};

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set: eval \"$(dev/services env)\""))
}

/// The settings of a user whose password is its name.
pub(crate) fn signed_in(group: &str, user: &str) -> ConsumerConfig {
    ConsumerConfig::new(variable("KEYLANE_TEST_KAFKA_TLS"), group)
        .property("heartbeat.interval.ms", "500")
        .property("security.protocol", "sasl_ssl")
        .property("sasl.mechanism", "PLAIN")
        .property("sasl.username", user)
        .property("sasl.password", user)
        .property("ssl.ca.location", variable("KEYLANE_TEST_KAFKA_CA"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn who_may_read_gets_everything_through_tls_and_who_may_not_gets_nothing() {
    let _shared = BROKER.read().await;
    let (topic, group) = (broker::topic_of(2).await, broker::unused_name());
    let messages = (0..50).map(|number| ("key".to_owned(), number.to_string(), number.to_string()));
    broker::send(&topic, messages).await;
    let (handler, mut seen) = Told::new(|_: Seen| async { Ok(()) });
    let stranger =
        Consumer::builder(signed_in(&group, "stranger")).topic(topic.as_str(), handler).start().unwrap();
    let (handler, mut seen_by_user) = Told::new(|_: Seen| async { Ok(()) });
    let user =
        Consumer::builder(signed_in(&group, "keylane")).topic(topic.as_str(), handler).start().unwrap();
    let bodies: Vec<String> = take(&mut seen_by_user, 50).await.into_iter().map(|(_, body)| body).collect();
    assert_eq!(bodies, (0..50).map(|number| number.to_string()).collect::<Vec<_>>());
    assert!(seen.try_recv().is_err(), "who may not read is in nobody's way");
    assert!(bounded(user.shutdown()).await.graceful);
    assert!(bounded(stranger.shutdown()).await.graceful);
}

/// An unsigned token, which the broker of the tests accepts.
fn token() -> Result<OAuthToken, Box<dyn Error + Send + Sync>> {
    let expires = UNIX_EPOCH.elapsed()?.as_secs() as i64 + 600;
    let claims = format!(r#"{{"sub":"keylane","exp":{expires}}}"#);
    let token = [r#"{"alg":"none"}"#, &claims, ""].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join(".");
    Ok(OAuthToken { token, principal_name: "keylane".to_owned(), lifetime_ms: expires * 1000 })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn producer_consumer_and_dead_letters_authenticate_with_a_token_callback() {
    let _shared = BROKER.read().await;
    let (topic, dead) = (broker::topic_of(1).await, broker::topic_of(1).await);
    let (brokers, authority) = (variable("KEYLANE_TEST_KAFKA_TLS"), variable("KEYLANE_TEST_KAFKA_CA"));
    let config = KafkaConfig::new(&brokers).property("ssl.ca.location", &authority).oauth_token(token);
    let states = config.topics(std::slice::from_ref(&topic), Duration::from_secs(30)).await.unwrap();
    assert_eq!(states[0].partitions, Ok(1));
    let producer = KafkaProducer::new(config).unwrap();
    for body in ["poison", "good"] {
        producer.send(&topic, &Event::new(body, "t", "key", body.as_bytes())).await.unwrap();
    }
    let (handler, mut seen) = Told::new(async |(_, body): Seen| match &*body {
        "poison" => Err(HandlerError::permanent("rejected")),
        _ => Ok(()),
    });
    let config = ConsumerConfig::new(brokers, broker::unused_name()).property("ssl.ca.location", authority);
    let builder = Consumer::builder(config.oauth_token(token));
    let running = builder.topic(&topic, handler).dead_letters(&dead).start().unwrap();
    assert_eq!(take(&mut seen, 1).await[0].1, "good");
    assert_eq!(broker::read(&dead).await.len(), 1);
    running.shutdown().await;
}
