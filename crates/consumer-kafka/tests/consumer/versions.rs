//! An event whose `amount` was in euros, and is in cents from version 2 on.

use std::time::Duration;

use keylane::{OutboxEvent, Record, RetryPolicy, handler::JsonValue};
use keylane_consumer::{HandlerError, Message, MessageHandler, message_handler, testing::message};
use keylane_message::{Binding, Form, Route};
use serde::{Deserialize, Serialize};

use crate::{
    broker::send_raw,
    scene::{Scene, Script, reasons},
    stage::until,
};

const FIRST: (&str, &str) = ("application/json", r#"{"amount":12}"#);
const SECOND: (&str, &str) = ("application/json; version=2", r#"{"amount":1200}"#);

#[derive(Deserialize)]
struct InEuros {
    amount: u64,
}

#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "paid", key = "key", constant_key, version = 2, upcast = to_cents)]
struct InCents {
    amount: u64,
}

fn to_cents(_: u32, mut payload: JsonValue) -> Result<JsonValue, String> {
    payload["amount"] = (payload["amount"].as_u64().ok_or("no amount")? * 100).into();
    Ok(payload)
}

// Each handler reports what it would bill as its error.
#[message_handler(topic = "orders")]
async fn old(paid: InEuros) -> Result<(), String> {
    Err(format!("{} euros", paid.amount))
}

#[message_handler(topic = "orders")]
async fn upgraded(paid: InCents) -> Result<(), String> {
    Err(format!("{} cents", paid.amount))
}

#[message_handler(topic = "orders")]
async fn with_tombstones(paid: Option<InCents>) -> Result<(), String> {
    Err(paid.map_or("deleted".to_owned(), |paid| format!("{} cents", paid.amount)))
}

/// The message that the Kafka sink makes of a record.
fn sent(form: Form, event: (&str, &str)) -> Message {
    sent_by(&Route::to("orders").form(form), event)
}

fn sent_by(route: &Route, (content_type, payload): (&str, &str)) -> Message {
    let mut record = Record { delivery: keylane::testing::delivery(), payload: payload.into() };
    record.delivery.content_type = content_type.into();
    let written = route.message(&record, "/shop", Binding::Kafka);
    let builder = message("orders").payload(written.body.to_vec());
    written.headers.iter().fold(builder, |builder, (name, value)| builder.header(name, value)).build()
}

async fn billed(handler: impl MessageHandler, message: &Message) -> String {
    match handler.handle(message).await.unwrap_err() {
        error if error.fault().undecodable => "waits".to_owned(),
        error if error.fault().permanent => "fails".to_owned(),
        error => error.to_string(),
    }
}

#[tokio::test]
async fn an_older_version_is_upcast() {
    for form in Form::ALL {
        for event in [FIRST, SECOND] {
            assert_eq!(billed(upgraded {}, &sent(form, event)).await, "1200 cents", "{form:?}");
            assert_eq!(billed(with_tombstones {}, &sent(form, event)).await, "1200 cents", "{form:?}");
            let mapped =
                Route::to("orders").form(form).body("application/json", |it| Ok(it.payload.to_vec()));
            assert_eq!(billed(upgraded {}, &sent_by(&mapped, event)).await, "1200 cents", "{form:?}, mapped");
        }
    }
    let unlabelled = message("orders").payload(FIRST.1.as_bytes().to_vec()).build();
    assert_eq!(billed(upgraded {}, &unlabelled).await, "waits", "its version is unknown");
    let tombstone = message("orders").build();
    assert_eq!(billed(with_tombstones {}, &tombstone).await, "deleted");
    assert_eq!(billed(upgraded {}, &tombstone).await, "fails");
    assert_eq!(billed(upgraded {}, &sent(Form::CloudEvents, (SECOND.0, "[]"))).await, "fails");
}

#[tokio::test]
async fn a_newer_version_is_not_read() {
    for form in Form::ALL {
        assert_eq!(billed(old {}, &sent(form, FIRST)).await, "12 euros", "{form:?}");
        assert_eq!(billed(old {}, &sent(form, SECOND)).await, "waits", "{form:?}");
        let third = sent(form, ("application/json; version=3", "{}"));
        assert_eq!(billed(upgraded {}, &third).await, "waits", "{form:?}");
    }
}

#[tokio::test]
async fn the_media_types_of_other_producers_are_read_as_json() {
    for content_type in ["application/json;charset=utf-8", "text/plain", "application/x+json; version=1.0"] {
        let message = sent(Form::CloudEvents, (content_type, FIRST.1));
        assert_eq!(billed(old {}, &message).await, "12 euros", "{content_type}");
        assert_eq!(billed(upgraded {}, &message).await, "1200 cents", "{content_type}");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_newer_version_blocks_its_key_until_the_consumer_is_upgraded() {
    let scene = Scene::new().await;
    for (content_type, payload) in [SECOND, FIRST] {
        let id = crate::broker::unused_name();
        let headers = [("id", &*id), ("eventType", "paid"), ("content-type", content_type)];
        send_raw(&scene.topic, &headers, Some(payload)).await;
    }
    scene.send(["7"]).await;
    let script = Script::new(|message| message.json::<JsonValue>().map(drop));
    let soon = Duration::from_millis(20);
    let retry = RetryPolicy::fixed(soon).max_delay(soon).max_retries(2);
    let running =
        scene.builder(|config| config.retry(retry)).topic(&scene.topic, script.clone()).start().unwrap();
    // That is more calls than the retries allow.
    until(|| script.handled().len() > 1 || (script.failures() > 5 && script.handled().len() == 1)).await;
    assert_eq!(script.handled(), ["7"]);
    until(|| reasons(&running) == ["keys_blocked"]).await;
    running.shutdown().await;

    let script = Script::new(|message| match message.event_id() {
        "7" => Ok(()),
        _ if message.decode::<InCents>()?.amount == 1200 => Ok(()),
        _ => Err(HandlerError::permanent("another amount")),
    });
    let _running = scene.builder(|config| config).topic(&scene.topic, script.clone()).start().unwrap();
    scene.until_committed(3).await;
    assert_eq!(Vec::from_iter(script.handled().into_iter().filter(|body| body != "7")), [SECOND.1, FIRST.1]);
    assert_eq!(scene.letters().await, [""; 0]);
}
