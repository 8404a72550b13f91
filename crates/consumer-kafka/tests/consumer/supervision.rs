//! A consumer that cannot work says so: when it starts, or when it ends.

use keylane_consumer::{Consumer, ConsumerBuilder, ConsumerConfig, Finished};

use crate::{
    away::{Away, BROKER},
    broker,
    stage::{Seen, Told, accepting, bounded, config, take, until},
};

fn builder(config: ConsumerConfig, topic: &str) -> ConsumerBuilder {
    Consumer::builder(config).topic(topic, Told::new(async |_: Seen| Ok(())).0)
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn patterns_and_invalid_topic_names_are_rejected() {
    for name in ["^orders.*", "a,b", "a b", ""] {
        for builder in [builder(config("g"), name), builder(config("g"), "orders").dead_letters(name)] {
            let error = builder.start().unwrap_err().to_string();
            assert!(error.contains(&format!("{name:?}")) && error.contains("pattern"), "{error}");
        }
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_rejected_property_is_named_without_its_value() {
    for name in ["sasl.pasword", "security.protocol"] {
        let builder = || builder(config("g").property(name, "hunter2"), "orders");
        for builder in [builder(), builder().dead_letters("dead")] {
            let error = builder.start().unwrap_err().to_string();
            assert!(error.contains(name) && !error.contains("hunter2"), "{error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_fenced_member_ends_visibly_and_leaves_the_group_to_its_successor() {
    let _shared = BROKER.read().await;
    let (topic, group) = (broker::topic_of(1).await, broker::unused_name());
    let member = || accepting(config(&group).property("group.instance.id", "one"), &topic);
    let (first, _) = member();
    until(|| first.health().ready).await;
    let (second, mut seen) = member();
    let Finished::Failed { error, .. } = bounded(first.finished()).await else { panic!("no failure") };
    assert!(error.contains("group.instance.id"), "{error}");
    assert!(!first.health().live && !first.health().ready);
    broker::send_raw(&topic, &[], Some("after")).await;
    assert_eq!(take(&mut seen, 1).await[0].1, "after");
    assert!(second.health().live);
    let finished = second.finished();
    second.shutdown().await;
    assert_eq!(finished.await, Finished::Shutdown);
}

/// The first member rejoins if it is fenced soon enough after the outage. Either way they do not keep fencing each other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn after_an_outage_one_of_two_members_with_the_same_id_survives() {
    let _alone = BROKER.write().await;
    let (topic, group) = (broker::topic_of(1).await, broker::unused_name());
    let member = || accepting(config(&group).property("group.instance.id", "one"), &topic);
    let first = member();
    until(|| first.0.health().ready).await;
    let away = Away::kill().await;
    until(|| !first.0.health().ready).await;
    assert!(first.0.health().live);
    away.end().await;
    let second = member();
    until(|| !first.0.health().live || !second.0.health().live).await;
    let (survivor, mut seen) = if first.0.health().live { first } else { second };
    broker::send_raw(&topic, &[], Some("after")).await;
    assert_eq!(take(&mut seen, 1).await[0].1, "after");
    survivor.shutdown().await;
}
