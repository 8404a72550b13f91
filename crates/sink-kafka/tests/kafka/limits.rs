//! Only the broker rejects a message: not the client's defaults, and not its cache.

use keylane_kafka::{Event, KafkaConfig, KafkaProducer, NotSent};

use crate::{away::BROKER, broker};

fn producer(change: impl FnOnce(KafkaConfig) -> KafkaConfig) -> KafkaProducer {
    KafkaProducer::new(change(KafkaConfig::new(broker::address()))).unwrap()
}

async fn send(producer: &KafkaProducer, topic: &str, bytes: usize) -> Result<(), NotSent> {
    producer.send(topic, &Event::new("1", "t", "key", &vec![b'x'; bytes])).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_message_that_fits_the_topic_is_sent() {
    let _shared = BROKER.read().await;
    let topic = broker::topic(&[("max.message.bytes", "10000000")]).await;
    send(&producer(|config| config), &topic, 1_020_000).await.unwrap();
    send(&producer(|config| config.queue_bytes(64 * 1024)), &topic, 500_000).await.unwrap();
    assert_eq!(broker::read(&topic).await.of("key").len(), 2);
    let limited = producer(|config| config.property("message.max.bytes", "2000"));
    let error = send(&limited, &topic, 3000).await.unwrap_err().to_string();
    assert!(error.contains("message.max.bytes is 2000") && !error.contains("Broker"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_topic_is_usable_as_soon_as_it_is_created() {
    let _shared = BROKER.read().await;
    let producer = producer(|config| config.property("allow.auto.create.topics", "false"));
    let topic = broker::unused_topic();
    assert!(!send(&producer, &topic, 1).await.unwrap_err().is_retryable());
    let topic = broker::create(topic, &[]).await;
    send(&producer, &topic, 1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn an_invalid_topic_name_is_an_error() {
    let _shared = BROKER.read().await;
    for topic in ["a\0b", "", "a b"] {
        let error = send(&producer(|config| config), topic, 1).await.unwrap_err();
        assert!(!error.is_retryable() && error.to_string().contains("Invalid topic"), "{error}");
    }
}
