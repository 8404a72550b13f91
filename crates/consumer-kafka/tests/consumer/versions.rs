//! An event whose `amount` was in euros, and is in cents from version 2 on.

use std::time::Duration;

use keylane::{OutboxEvent, Record, RetryPolicy, handler::JsonValue};
use keylane_consumer::{HandlerError, Message, MessageHandler, message_handler, testing::message};
use keylane_message::{Binding, BodyVersion, Form, Route};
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
    (record.delivery.record_type, record.delivery.content_type) = ("paid".into(), content_type.into());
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
            let mapped = Route::to("orders")
                .form(form)
                .body("application/json", BodyVersion::Stored, |it| Ok(it.payload.to_vec()));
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
    for content_type in
        ["application/json;charset=utf-8", "text/plain", "application/x+json; api-version=1.0"]
    {
        let message = sent(Form::CloudEvents, (content_type, FIRST.1));
        assert_eq!(billed(old {}, &message).await, "12 euros", "{content_type}");
        assert_eq!(billed(upgraded {}, &message).await, "1200 cents", "{content_type}");
    }
}

#[tokio::test]
async fn a_version_is_read_in_every_spelling_of_a_parameter() {
    for parameters in [
        r#"; version="2""#,
        ";Version=2",
        " ;\tversion=2 ; charset=utf-8",
        r#"; note="a; version=1"; version=2"#,
    ] {
        let content_type = format!("application/json{parameters}");
        for form in Form::ALL {
            let message = sent(form, (&content_type, SECOND.1));
            assert_eq!(billed(upgraded {}, &message).await, "1200 cents", "{form:?}, {content_type}");
            assert_eq!(billed(old {}, &message).await, "waits", "{form:?}, {content_type}");
        }
    }
}

#[tokio::test]
async fn an_unreadable_version_is_not_guessed() {
    for version in ["2.0", "v2", "", "0", "4294967298", "1; version=2", r#""2"#] {
        let message = sent(Form::CloudEvents, (&format!("application/json; version={version}"), SECOND.1));
        assert_eq!(billed(upgraded {}, &message).await, "waits", "{version}");
        assert_eq!(billed(old {}, &message).await, "waits", "{version}");
    }
}

#[tokio::test]
async fn a_mapped_event_is_upcast_once() {
    for form in Form::ALL {
        let route = Route::to("orders")
            .form(form)
            .event_body("application/json", |paid: InCents| Ok(serde_json::to_vec(&paid)?));
        for event in [FIRST, SECOND] {
            assert_eq!(billed(upgraded {}, &sent_by(&route, event)).await, "1200 cents", "{form:?}");
        }
    }
}

#[message_handler(topic = "orders")]
async fn by_hand(message: &Message) -> Result<(), HandlerError> {
    Err(HandlerError::new(format!("{} cents", message.decode::<InCents>()?.amount)))
}

#[message_handler(topic = "orders", types("paid", "charged"))]
async fn of_two_types(paid: InCents) -> Result<(), String> {
    Err(format!("{} cents", paid.amount))
}

#[tokio::test]
async fn an_event_is_read_from_another_type_only_if_its_handler_lists_types() {
    let named = |name| {
        let typed = message("orders").header("id", "7").header("eventType", name);
        typed.header("content-type", SECOND.0).payload(SECOND.1).build()
    };
    let refund = named("refunded");
    for error in [
        upgraded {}.handle(&refund).await.unwrap_err(),
        with_tombstones {}.handle(&refund).await.unwrap_err(),
        by_hand {}.handle(&refund).await.unwrap_err(),
    ] {
        assert!(error.fault().permanent && !error.fault().undecodable, "{error:?}");
        assert!(error.to_string().contains(r#"types("paid")"#), "{error}");
    }
    assert_eq!(billed(of_two_types {}, &named("charged")).await, "1200 cents");
    let untyped = message("orders").header("content-type", SECOND.0).payload(SECOND.1).build();
    assert_eq!(billed(upgraded {}, &untyped).await, "1200 cents");
    let deletion = message("orders").header("id", "7").header("eventType", "deleted").build();
    assert_eq!(billed(with_tombstones {}, &deletion).await, "deleted");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn another_type_becomes_a_dead_letter_unless_a_handler_has_asked_for_it() {
    let scene = Scene::new().await;
    for name in ["charged", "refunded", "paid"] {
        let headers = [("id", name), ("eventType", name), ("content-type", SECOND.0)];
        send_raw(&scene.topic, &headers, Some(SECOND.1)).await;
    }
    let [listed, other] = [(); 2].map(|()| Script::new(|message| message.decode::<InCents>().map(drop)));
    let builder = scene.builder(|config| config).topic(&scene.topic, listed.clone().of_type("charged"));
    let _running = builder.topic(&scene.topic, other.clone()).start().unwrap();
    scene.until_committed(3).await;
    assert_eq!((listed.handled().len(), other.handled().len(), scene.letters().await.len()), (1, 1, 1));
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
