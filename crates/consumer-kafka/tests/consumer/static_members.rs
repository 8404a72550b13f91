//! Deploys that change the topics of members with a `group.instance.id`, to which Kafka returns their old assignment.

use keylane_consumer::{Consumer, Running};

use crate::{
    away::BROKER,
    broker,
    log::Log,
    scene::{Script, send},
    stage::{config, until},
};

struct Service {
    group: String,
    session_timeout_ms: &'static str,
    script: Script,
}

impl Service {
    fn new(session_timeout_ms: &'static str) -> Self {
        Self { group: broker::unused_name(), session_timeout_ms, script: Script::accepting() }
    }

    fn start(&self, id: &str, topics: &[&str]) -> Running {
        let config = config(&self.group)
            .property("group.instance.id", id)
            .property("session.timeout.ms", self.session_timeout_ms);
        let mut builder = Consumer::builder(config);
        for topic in topics {
            builder = builder.topic(*topic, self.script.clone());
        }
        builder.start().unwrap()
    }
}

async fn until_each_has(members: &[Running], partitions: usize) {
    until(|| members.iter().all(|member| member.lag().len() == partitions)).await;
}

async fn stop([one, other]: [Running; 2]) {
    tokio::join!(one.shutdown(), other.shutdown());
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_rollback_keeps_the_messages_of_the_topic_that_it_drops() {
    let (_shared, (log, _guard)) = (BROKER.read().await, Log::begin());
    let (orders, refunds) = tokio::join!(broker::topic_of(2), broker::topic_of(2));
    let service = Service::new("120000");
    let members = ["a", "b"].map(|id| service.start(id, &[&orders, &refunds]));
    until_each_has(&members, 2).await;
    stop(members).await;

    send(&refunds, (0..100).map(|n| format!("refund-{n}"))).await;
    send(&orders, (0..10).map(|n| format!("order-{n}"))).await;
    let members = ["a", "b"].map(|id| service.start(id, &[&orders]));
    until_each_has(&members, 2).await;
    until(|| service.script.handled().len() == 10).await;
    let lags = members.each_ref().map(|member| {
        member.lag().iter().filter(|lag| lag.topic == refunds).map(|lag| lag.messages).sum::<i64>()
    });
    stop(members).await;
    assert_eq!(broker::committed(&refunds, &service.group).await, 0);
    assert_eq!(broker::committed(&orders, &service.group).await, 10);
    assert_eq!(lags.iter().sum::<i64>(), 100);
    let warnings = log.lines_with("an assigned topic has no handler");
    assert_eq!(warnings.len(), lags.iter().filter(|lag| **lag > 0).count());

    let _members = ["a", "b"].map(|id| service.start(id, &[&orders, &refunds]));
    until(|| service.script.handled().len() == 110).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn members_with_new_ids_get_a_topic_that_a_deploy_adds() {
    let _shared = BROKER.read().await;
    let (orders, refunds) = tokio::join!(broker::topic_of(2), broker::topic_of(2));
    let service = Service::new("6000");
    let members = ["a", "b"].map(|id| service.start(id, &[&orders]));
    until_each_has(&members, 1).await;
    let mut replaced = Vec::new();
    for (member, id) in members.into_iter().zip(["a-2", "b-2"]) {
        member.shutdown().await;
        replaced.push(service.start(id, &[&orders, &refunds]));
    }
    for topic in [&orders, &refunds] {
        send(topic, (0..100).map(|n| format!("{n}/{topic}"))).await;
    }
    until(|| std::collections::HashSet::<String>::from_iter(service.script.handled()).len() == 200).await;
}
