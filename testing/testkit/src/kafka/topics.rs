//! Creates topics on a broker that may be starved of CPU.

use std::time::Duration;

use rdkafka::{
    ClientConfig,
    admin::{AdminClient, AdminOptions, NewTopic, TopicResult},
    client::DefaultClientContext,
    error::{KafkaError, RDKafkaErrorCode},
};
use tokio::time::{Instant, sleep};

use super::leaders::{PATIENCE, PATIENCE_WITH_A_CLIENT, await_leaders};

/// Creates a topic, and waits for its leaders.
pub async fn create_topic(client: ClientConfig, topic: &NewTopic<'_>) -> TopicResult {
    let (began, mut has_timed_out) = (Instant::now(), false);
    loop {
        let admin: AdminClient<DefaultClientContext> = client.create().unwrap();
        let options = AdminOptions::new().request_timeout(Some(PATIENCE_WITH_A_CLIENT));
        let created = match admin.create_topics([topic], &options).await {
            Err(KafkaError::AdminOp(RDKafkaErrorCode::OperationTimedOut)) if began.elapsed() < PATIENCE => {
                has_timed_out = true;
                continue;
            }
            created => created.unwrap().remove(0),
        };
        match created {
            // A broker that has missed its heartbeats is fenced until the next one, and gets no replicas.
            Err((_, RDKafkaErrorCode::InvalidReplicationFactor)) if began.elapsed() < PATIENCE => {
                sleep(Duration::from_millis(250)).await;
            }
            Ok(_) | Err((_, RDKafkaErrorCode::TopicAlreadyExists)) => {
                await_leaders(client, topic.name, topic.num_partitions).await;
                // A request that has timed out may have created it.
                return if has_timed_out { Ok(topic.name.to_owned()) } else { created };
            }
            Err(_) => return created,
        }
    }
}
