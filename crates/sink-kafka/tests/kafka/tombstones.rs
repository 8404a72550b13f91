//! Tombstones have no value, unlike messages with an empty payload.

use keylane_kafka::{Form, Route};
use rdkafka::Message as _;

use crate::{
    away::BROKER,
    broker,
    stage::{Stage, sink},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_tombstone_follows_the_messages_of_its_key_and_keeps_its_event_id() {
    let _shared = BROKER.read().await;
    let topic = broker::topic(&[]).await;
    let deleted = Route::to(&topic).events(["deleted"]).form(Form::CloudEventsJson).tombstone();
    let sink = sink(|config| config).route(deleted).route(Route::to(&topic));
    let mut stage = Stage::of([sink.registration("kafka")]).await;
    stage.schedule("emptied", [("key".to_owned(), String::new())]).await;
    stage.schedule("deleted", [("key".to_owned(), "{}".to_owned())]).await;
    stage.until_idle().await;
    let content = broker::read(&topic).await;
    let [empty, tombstone] = content.of("key") else { panic!("{:?}", content.of("key")) };
    assert_eq!((empty.payload(), tombstone.payload()), (Some(&[][..]), None));
    assert_eq!(broker::headers(tombstone)["ce_id"], stage.identity(["deleted", "key", "{}"]).event_id);
    stage.end_without_failure().await;
}
