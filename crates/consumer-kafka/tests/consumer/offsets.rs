//! Where a group starts, and offsets that go back or belong to no message.

use std::{collections::BTreeSet, time::Duration};

use rdkafka::producer::{FutureProducer, FutureRecord, Producer};

use crate::{
    away::BROKER,
    broker,
    stage::{accepting, bounded, config, take, until},
};

async fn send(topic: &str, partition: i32, name: &str, count: usize) {
    let message = |at| (format!("partition-{partition}"), format!("{name}-{at}"), format!("{name}-{at}"));
    broker::send(topic, (0..count).map(message)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_group_that_starts_at_the_end_misses_nothing_across_a_restart() {
    let _shared = BROKER.read().await;
    let (topic, group) = (broker::topic_of(2).await, broker::unused_name());
    send(&topic, 1, "history", 3).await;
    let (first, mut seen) = accepting(config(&group).from_start(false), &topic);
    bounded(async {
        while seen.is_empty() {
            send(&topic, 0, "joined", 1).await;
        }
    })
    .await;
    assert!(first.shutdown().await.graceful);
    assert!(std::iter::from_fn(|| seen.try_recv().ok()).all(|(key, _)| key == "partition-0"));
    send(&topic, 1, "between", 1).await;
    let (second, mut seen) = accepting(config(&group).from_start(false), &topic);
    let body = loop {
        let (key, body) = take(&mut seen, 1).await.remove(0);
        if key == "partition-1" {
            break body;
        }
    };
    assert_eq!(body, "between-0");
    second.shutdown().await;
}

/// Consumes five messages, and then `count` of a new topic with the same name.
async fn recreated(count: usize, backoff_ms: &str) {
    let (topic, group) = (broker::topic_of(1).await, broker::unused_name());
    send(&topic, 0, "old", 4).await;
    let config = config(&group).property("fetch.error.backoff.ms", backoff_ms);
    let (running, mut seen) = accepting(config, &topic);
    bounded(broker::until_committed(&topic, &group, 4)).await;
    // The consumer reads its first commit back before it makes the second.
    send(&topic, 0, "last", 1).await;
    take(&mut seen, 5).await;
    bounded(broker::until_committed(&topic, &group, 5)).await;
    broker::recreate(&topic).await;
    send(&topic, 0, "new", count).await;
    let mut missing: BTreeSet<String> = (0..count).map(|at| format!("new-{at}")).collect();
    while !missing.is_empty() {
        missing.remove(&take(&mut seen, 1).await[0].1);
    }
    bounded(broker::until_committed(&topic, &group, count)).await;
    assert_eq!(broker::committed(&topic, &group).await, count as i64);
    running.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_recreated_topic_is_consumed_from_its_beginning() {
    let _shared = BROKER.read().await;
    recreated(3, "10").await;
}

/// The old offset is valid again by the next fetch, so the broker reports nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_recreated_topic_that_has_outgrown_the_old_offset_loses_nothing() {
    let _shared = BROKER.read().await;
    recreated(7, "4000").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn transaction_markers_and_aborted_messages_are_not_lag() {
    let _shared = BROKER.read().await;
    let (topic, group, limit) = (broker::topic_of(1).await, broker::unused_name(), Duration::from_secs(60));
    let producer: FutureProducer = broker::client().set("transactional.id", &group).create().unwrap();
    producer.init_transactions(limit).unwrap();
    for end in [FutureProducer::commit_transaction, FutureProducer::abort_transaction] {
        producer.begin_transaction().unwrap();
        producer.send(FutureRecord::to(&topic).key("key").payload("body"), limit).await.unwrap();
        end(&producer, limit).unwrap();
    }
    let (running, seen) = accepting(config(&group), &topic);
    until(|| running.lag().first().is_some_and(|lag| lag.messages == 0)).await;
    bounded(broker::until_committed(&topic, &group, 4)).await;
    assert_eq!(seen.len(), 1);
    running.shutdown().await;
}
