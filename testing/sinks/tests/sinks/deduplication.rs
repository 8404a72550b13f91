//! A broker's deduplication drops repeats, but neither replays nor the dead letters of another sink.

use std::time::Duration;

use keylane::{
    Completed, Config, Outbox, RawEvent, RetryPolicy, ScheduleOptions, admin::Filter, memory::MemoryPool,
    testing,
};
use keylane_message::{Route, Sink};
use keylane_sink_tests::{Destination, TIMEOUT, aws::Queue, nats::Stream, shared};

async fn passes<D: Destination>() {
    let (_lock, to) = (shared(D::SERVER).await, D::create().await);
    let astray = || Route::to(to.bad_target().0).dead_letters(to.target()).without_circuit_breaker();
    let sinks = [("sound", Route::to(to.target())), ("first", astray()), ("second", astray())];
    let mut config = Config::default();
    (config.retention.completed, config.retry) = (Completed::Archive, RetryPolicy::default().max_retries(0));
    let sinks = sinks.map(|(id, route)| D::sink(TIMEOUT).route(route).registration(id));
    let outbox = Outbox::builder(MemoryPool::new()).config(config).handlers(sinks).build().await.unwrap();
    let event = RawEvent::new("order.placed", "k", "1");
    outbox
        .transaction(async |tx| outbox.schedule_raw(tx, event, ScheduleOptions::new()).await)
        .await
        .unwrap();
    testing::run_until_idle(&outbox).await.unwrap();
    for _ in 0..2 {
        let mut replay = outbox.admin().replay(&Filter::all(), Duration::from_secs(600)).await.unwrap();
        while replay.step().await.unwrap().is_some() {}
        testing::run_until_idle(&outbox).await.unwrap();
    }
    let messages = to.read().await;
    let letters = messages.iter().filter(|message| message.headers.contains_key("keylane-error")).count();
    assert_eq!((messages.len(), letters), (5, 2));
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn replays_and_each_sinks_dead_letter_arrive() {
    passes::<Queue>().await;
    passes::<Stream>().await;
}
