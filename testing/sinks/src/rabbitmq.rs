//! A quorum queue behind a topic exchange of the same name.

use std::time::Duration;

use futures::StreamExt;
use keylane_message::Sink;
use keylane_rabbitmq::RabbitMq;
use lapin::{
    Channel, Connection, ExchangeKind,
    message::Delivery,
    options::{BasicConsumeOptions, ExchangeDeclareOptions, QueueDeclareOptions},
    types::{AMQPValue, FieldTable},
};

use crate::{
    Destination, Gate, Gated, Stored,
    destination::broker_sink,
    server::{run, unique_name},
    variable,
};

/// The frame `connection.close` with the code 541, in response to `basic.publish`.
const INTERNAL_ERROR: &[u8] = b"\x01\0\0\0\0\0\x19\0\x0a\0\x32\x02\x1d\x0eINTERNAL_ERROR\0\x3c\0\x28\xce";

/// It receives the routing keys that have no dot.
pub struct Queue(pub String);

pub fn broker() -> RabbitMq {
    RabbitMq::new(&variable("KEYLANE_TEST_RABBITMQ_URL")).unwrap()
}

pub async fn channel() -> Channel {
    let connection = Connection::connect(&variable("KEYLANE_TEST_RABBITMQ_URL"), Default::default()).await;
    connection.unwrap().create_channel().await.unwrap()
}

/// Runs `rabbitmqctl`.
pub async fn control(arguments: &str) -> String {
    run("KEYLANE_TEST_RABBITMQ_CTL", arguments).await
}

impl Gated for Queue {
    fn gated(&self) -> (impl Sink, String) {
        let url = variable("KEYLANE_TEST_RABBITMQ_URL");
        let server = url.rsplit('@').next().and_then(|rest| rest.split('/').next()).unwrap();
        let gate = Gate::with_farewell(server.to_owned(), INTERNAL_ERROR);
        let broker = RabbitMq::new(&url.replace(server, &gate.address.to_string()));
        (broker_sink(broker.unwrap(), crate::TIMEOUT), self.target())
    }
}

impl Destination for Queue {
    const SERVER: &'static str = "rabbitmq";
    const TOO_LARGE: &'static str = "is larger than configured max size";

    async fn create() -> Self {
        let (queue, channel) = (unique_name(), channel().await);
        let name = || queue.as_str().into();
        let durable = ExchangeDeclareOptions { durable: true, ..Default::default() };
        channel.exchange_declare(name(), ExchangeKind::Topic, durable, Default::default()).await.unwrap();
        let mut arguments = FieldTable::default();
        arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
        channel
            .queue_declare(name(), QueueDeclareOptions { durable: true, ..Default::default() }, arguments)
            .await
            .unwrap();
        channel.queue_bind(name(), name(), "*".into(), Default::default(), Default::default()).await.unwrap();
        Self(queue)
    }

    fn target(&self) -> String {
        self.0.clone()
    }

    fn bad_target(&self) -> (String, &'static str) {
        (unique_name(), "NOT_FOUND - no exchange")
    }

    fn sink(timeout: Duration) -> impl Sink {
        broker_sink(broker(), timeout)
    }

    /// A single node that is killed just after a quorum queue was declared can restart without a leader for it.
    async fn until_durable(&self) {
        tokio::time::sleep(Duration::from_secs(6)).await;
    }

    async fn detach(&self) {
        let name = || self.0.as_str().into();
        channel().await.queue_unbind(name(), name(), "*".into(), Default::default()).await.unwrap();
    }

    async fn attach(&self) {
        let (channel, name) = (channel().await, || self.0.as_str().into());
        channel.queue_bind(name(), name(), "*".into(), Default::default(), Default::default()).await.unwrap();
    }

    async fn discard(self) {
        channel().await.queue_delete(self.0.into(), Default::default()).await.unwrap();
    }

    async fn read(&self) -> Vec<Stored> {
        let (channel, name) = (channel().await, || self.0.as_str().into());
        let passive = QueueDeclareOptions { passive: true, ..Default::default() };
        let count = channel.queue_declare(name(), passive, Default::default()).await.unwrap().message_count();
        let options = BasicConsumeOptions { no_ack: true, ..Default::default() };
        let mut consumer =
            channel.basic_consume(name(), "".into(), options, Default::default()).await.unwrap();
        let messages =
            consumer.by_ref().take(count as usize).map(|delivery| stored(delivery.unwrap())).collect().await;
        // A dropped consumer is cancelled in the background. If that comes after the delete, the broker's channel crashes.
        channel.basic_cancel(consumer.tag(), Default::default()).await.unwrap();
        channel.queue_delete(name(), Default::default()).await.unwrap();
        messages
    }
}

fn stored(delivery: Delivery) -> Stored {
    let properties = &delivery.properties;
    let headers = properties.headers().iter().flat_map(FieldTable::inner);
    let headers =
        headers.filter_map(|(name, value)| Some((name.to_string(), value.as_long_string()?.to_string())));
    let fields = [
        ("routing_key".to_owned(), delivery.routing_key.to_string()),
        ("message_id".to_owned(), properties.message_id().clone().unwrap_or_default().to_string()),
        ("delivery_mode".to_owned(), properties.delivery_mode().unwrap_or_default().to_string()),
    ];
    Stored { headers: headers.chain(fields).collect(), body: delivery.data.clone() }
}
