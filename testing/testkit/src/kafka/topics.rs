//! Creates topics on a broker that may be starved of CPU.

use std::time::Duration;

use rdkafka::{
    ClientConfig,
    admin::{AdminClient, AdminOptions, NewTopic, TopicResult},
    client::DefaultClientContext,
    error::RDKafkaErrorCode,
};
use tokio::time::{Instant, sleep};

use super::leaders::{PATIENCE, await_leaders};

/// Creates a topic, and waits for its leaders.
pub async fn create_topic(client: ClientConfig, topic: &NewTopic<'_>) -> TopicResult {
    let began = Instant::now();
    loop {
        let admin: AdminClient<DefaultClientContext> = client.create().unwrap();
        let created = admin.create_topics([topic], &AdminOptions::new()).await.unwrap().remove(0);
        match created {
            // A broker that has missed its heartbeats is fenced until the next one, and gets no replicas.
            Err((_, RDKafkaErrorCode::InvalidReplicationFactor)) if began.elapsed() < PATIENCE => {
                sleep(Duration::from_millis(250)).await;
            }
            Ok(_) | Err((_, RDKafkaErrorCode::TopicAlreadyExists)) => {
                await_leaders(client, topic.name, topic.num_partitions).await;
                return created;
            }
            Err(_) => return created,
        }
    }
}
