//! TLS and credentials.

use std::fmt::Debug;

use keylane_message::Route;
use keylane_rabbitmq::RabbitMq;
use keylane_sink::{Broker, BrokerSink, SendError, SinkConfig, Tls};
use keylane_sink_tests::{
    Destination, Worker, assert_complete, handler, nats, numbered, rabbitmq, rocketmq, shared, variable,
};

/// `broker` takes the certificates and the password.
async fn verify<D: Destination, B: Broker + Debug>(
    ca_variable: &str,
    denial: &str,
    broker: impl Fn(Tls, &str) -> B,
) {
    let (_lock, to) = (shared(D::SERVER).await, D::create().await);
    let trusted = Tls::default().ca_file(variable(ca_variable));
    let sink = |broker| BrokerSink::new(broker, SinkConfig::default()).unwrap();
    for (broker, cause) in
        [(broker(Tls::default(), "keylane"), "certificate"), (broker(trusted.clone(), "hunter2"), denial)]
    {
        assert!(!format!("{broker:?}").contains("hunter2"));
        // As with templated routes, there is no target to look up.
        let probed = sink(broker).probe(&[]).await;
        let Err(SendError::Unavailable(text)) = probed else { panic!("{cause}: {probed:?}") };
        assert!(text.to_lowercase().contains(cause) && !text.contains("hunter2"), "{text}");
    }
    let sink = sink(broker(trusted, "keylane"));
    assert_eq!(sink.probe(&[]).await, Ok(vec![]));
    let worker = Worker::start(handler(sink, [Route::to(to.target())])).await;
    worker.schedule(numbered(5, 0..5)).await;
    worker.drain().await;
    assert_complete(&to.read().await, 5, 5);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn nats_verifies_both_sides() {
    let broker = |tls, password: &str| nats::broker().tls(tls).credentials("keylane", password);
    verify::<nats::Stream, _>("KEYLANE_TEST_NATS_CA", "authorization", broker).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn rabbitmq_verifies_both_sides() {
    let url = variable("KEYLANE_TEST_RABBITMQ_TLS_URL");
    let broker = |tls, password: &str| RabbitMq::new(&url).unwrap().tls(tls).credentials("keylane", password);
    verify::<rabbitmq::Queue, _>("KEYLANE_TEST_RABBITMQ_CA", "refused", broker).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn rocketmq_verifies_both_sides() {
    let broker = |tls, password: &str| rocketmq::broker().tls(tls).credentials("keylane", password);
    verify::<rocketmq::Topic, _>("KEYLANE_TEST_ROCKETMQ_CA", "signature", broker).await;
}

#[test]
fn a_url_parameter_that_would_be_ignored_is_rejected() {
    use keylane_nats::Nats;
    use keylane_rabbitmq::RabbitMq;
    use keylane_rocketmq::RocketMq;
    for query in ["ssl=true", "heartbeat=5&tls=1", "cacertfile=hunter2"] {
        let errors = [
            RabbitMq::new(&format!("amqp://127.0.0.1/%2f?{query}")).err(),
            Nats::new(&format!("nats://127.0.0.1:4222?{query}")).err(),
            RocketMq::new(&format!("http://127.0.0.1:8081?{query}")).err(),
        ];
        let errors = errors.map(|error| error.map(|error| error.problem).unwrap_or_default());
        assert!(errors.iter().all(|text| text.contains("TLS") && !text.contains("hunter2")), "{errors:?}");
    }
    assert!(RabbitMq::new("amqp://127.0.0.1/%2f?heartbeat=5&frame_max=8192").is_ok());
}
