//! Groups, deduplication and attributes on moto, and the failures that only a scripted SQS can produce.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use axum::{Router, http::StatusCode, routing::post, serve::ListenerExt};
use keylane::{RawEvent, Record, ScheduleOptions, handler::GenericBatchHandler};
use keylane_aws::{Aws, Route, SinkConfig, SqsSink};
use keylane_sink::{Broker, BrokerSink};
use keylane_sink_tests::{
    Destination, Worker, assert_complete,
    aws::{Queue, Topic, at},
    handler, numbered, shared,
};
use serde_json::{Value, json};

use crate::contract::worker;

async fn group_and_deduplication_id<D: Destination>() {
    let (_lock, to) = (shared("moto").await, D::create().await);
    let (worker, id) = (worker::<D>([Route::to(to.target())]).await, uuid::Uuid::now_v7());
    let options =
        (0..12).fold(ScheduleOptions::new(), |options, n| options.header(format!("h{n}"), n.to_string()));
    let event = RawEvent::new("order.placed", "order:7", [0, 255]).content_type("application/octet-stream");
    worker.schedule_with([event.clone(), event], options.event_id(id)).await;
    worker.drain().await;
    let messages = to.read().await;
    let [message] = &messages[..] else { panic!("{messages:?}") };
    let fields = ["MessageGroupId", "MessageDeduplicationId"].map(|name| &*message.headers[name]);
    assert_eq!(fields, ["order:7", &id.to_string()]);
    let received = message.received();
    assert_eq!(&*received.payload, [0, 255]);
    assert!((0..12).all(|n| received.headers[&format!("h{n}")] == n.to_string()), "{received:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn the_key_is_the_group_and_a_repeated_event_is_dropped() {
    group_and_deduplication_id::<Queue>().await;
    group_and_deduplication_id::<Topic>().await;
}

async fn without_group<D: Destination>(to: D) {
    let worker = worker::<D>([Route::to(to.target())]).await;
    worker.schedule(numbered(12, 0..1)).await;
    worker.drain().await;
    let messages = to.read().await;
    assert_complete(&messages, 12, 1);
    assert!(!messages[0].headers.contains_key("MessageGroupId"));
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn standard_queues_and_topics_get_no_group() {
    let _lock = shared("moto").await;
    without_group(Queue::standard().await).await;
    without_group(Topic::standard().await).await;
}

/// Answers `SendMessageBatch` by a function of its entries.
async fn scripted(
    respond: impl Fn(&[Value]) -> (StatusCode, Value) + Clone + Send + Sync + 'static,
) -> Worker {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let answer = move |body: String| {
        let (status, body) =
            respond(serde_json::from_str::<Value>(&body).unwrap()["Entries"].as_array().unwrap());
        std::future::ready((status, body.to_string()))
    };
    tokio::spawn(axum::serve(listener, Router::new().route("/", post(answer))).into_future());
    let sink = SqsSink::new(at(address).sqs(), SinkConfig::default().retry_after(Duration::from_millis(100)))
        .unwrap();
    Worker::start(handler(sink, [Route::to(format!("http://{address}/1/orders.fifo")).plain()])).await
}

fn sent(entry: &Value) -> Value {
    json!({ "Id": entry["Id"], "MessageId": "1", "MD5OfMessageBody": "" })
}

#[tokio::test]
async fn a_partial_failure_affects_only_its_keys_and_reorders_nothing() {
    // The number of requests, and the group and body of each accepted entry.
    let log = Arc::new(Mutex::new((0, Vec::new())));
    let shared_log = Arc::clone(&log);
    let worker = scripted(move |entries| {
        let (requests, accepted) = &mut *shared_log.lock().unwrap();
        *requests += 1;
        if *requests == 1 {
            return (
                StatusCode::BAD_REQUEST,
                json!({ "__type": "RequestThrottled", "message": "slow down" }),
            );
        }
        let (mut successful, mut failed) = (Vec::new(), Vec::new());
        for entry in entries {
            let (group, body) =
                (entry["MessageGroupId"].as_str().unwrap(), entry["MessageBody"].as_str().unwrap());
            let fail = |code, is_sender| json!({ "Id": entry["Id"], "Code": code, "SenderFault": is_sender });
            match (group, body) {
                ("key-0", "1") => failed.push(fail("InvalidMessageContents", true)),
                ("key-1", _) if *requests < 4 => failed.push(fail("InternalError", false)),
                ("key-2", _) if *requests < 4 => {}
                _ => {
                    successful.push(sent(entry));
                    accepted.push((group.to_owned(), body.to_owned()));
                }
            }
        }
        (StatusCode::OK, json!({ "Successful": successful, "Failed": failed }))
    })
    .await;
    worker.schedule(numbered(4, 0..3)).await;
    let failures = worker.finish(1).await;
    assert!(failures.len() == 1 && failures[0].contains("InvalidMessageContents"), "{failures:?}");
    let (_, accepted) = &*log.lock().unwrap();
    for (key, expected) in [("key-0", "0"), ("key-1", "012"), ("key-2", "012"), ("key-3", "012")] {
        let bodies = accepted.iter().filter(|(group, _)| group == key).map(|(_, body)| body.as_str());
        assert_eq!(String::from_iter(bodies), expected, "{key}");
    }
}

#[tokio::test]
async fn a_rejected_request_fails_only_the_message_that_causes_it() {
    let worker = scripted(|entries| match entries.iter().any(|entry| entry["MessageGroupId"] == "key-3") {
        true => (StatusCode::BAD_REQUEST, json!({ "__type": "InvalidMessageContents", "message": "no" })),
        false => {
            (StatusCode::OK, json!({ "Successful": Vec::from_iter(entries.iter().map(sent)), "Failed": [] }))
        }
    })
    .await;
    worker.schedule(numbered(25, 0..2)).await;
    assert_eq!(worker.finish(1).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_queue_or_topic_is_reached_in_its_own_region() {
    let (_lock, queue, topic) = (shared("moto").await, Queue::create().await, Topic::create().await);
    let aws = || at(keylane_sink_tests::variable("KEYLANE_TEST_MOTO").parse().unwrap()).region("eu-west-1");
    let name = queue.target().rsplit('/').next().unwrap().to_owned();
    let url = format!("https://sqs.us-east-1.amazonaws.com/123456789012/{name}");
    for sink in [
        handler(
            SqsSink::new(aws().sqs(), SinkConfig::default()).unwrap(),
            [Route::to(url).without_circuit_breaker()],
        ),
        handler(
            keylane_aws::SnsSink::new(aws().sns(), SinkConfig::default()).unwrap(),
            [Route::to(topic.target()).without_circuit_breaker()],
        ),
    ] {
        let worker = Worker::start(sink).await;
        worker.schedule(numbered(1, 0..1)).await;
        worker.drain().await;
    }
    assert_eq!((queue.read().await.len(), topic.read().await.len()), (1, 1));
}

/// Sends a request every 21 s, and returns the number of connections after each.
async fn connections<B: Broker>(service: fn(Aws) -> B, target: &str) -> Vec<usize> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, accepted) = (listener.local_addr().unwrap(), Arc::new(AtomicUsize::new(0)));
    let counter = Arc::clone(&accepted);
    let listener = listener.tap_io(move |_| _ = counter.fetch_add(1, SeqCst));
    // After a server error, the SDK would close the connection itself.
    let forbidden = Router::new().route("/", post(async |_: String| StatusCode::FORBIDDEN));
    tokio::spawn(axum::serve(listener, forbidden).into_future());
    let config = SinkConfig::default().retry_after(Duration::from_millis(100));
    let sink = BrokerSink::new(service(at(address)), config).unwrap().route(Route::to(target));
    let (record, mut counts) =
        (Record { delivery: keylane::testing::delivery(), payload: b"1".into() }, Vec::new());
    for _ in 0..5 {
        drop(sink.handle(&[&record]).await);
        counts.push(accepted.load(SeqCst));
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(21)).await;
        tokio::time::resume();
    }
    counts
}

#[tokio::test]
async fn a_busy_connection_is_renewed_after_a_minute() {
    let found = [
        connections(Aws::sqs, "orders").await,
        connections(Aws::sqs, "http://127.0.0.1/1/orders").await,
        connections(Aws::sns, "arn:aws:sns:us-east-1:1:orders").await,
    ];
    assert_eq!(found, [[1, 1, 1, 2, 2]; 3]);
}

#[tokio::test]
async fn an_error_does_not_quote_the_request() {
    let worker = scripted(|entries| {
        let message = format!("Value {} is too long", entries[0]["MessageBody"].as_str().unwrap());
        let failed = json!({ "Id": entries[0]["Id"], "Code": "InvalidValue", "Message": message, "SenderFault": true });
        (StatusCode::OK, json!({ "Successful": [], "Failed": [failed] }))
    })
    .await;
    worker.schedule([RawEvent::new("order.placed", "order-7", "hunter2 long")]).await;
    let failures = worker.finish(0).await;
    assert!(failures[0].contains("rejected: InvalidValue: Value * * is too *"), "{failures:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fair_standard_queue_gets_the_tenant_as_its_group() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let entries = Arc::clone(&seen);
    let answer = move |body: String| {
        let body = serde_json::from_str::<Value>(&body).unwrap()["Entries"].take();
        entries
            .lock()
            .unwrap()
            .extend(body.as_array().unwrap().iter().map(|entry| entry["MessageGroupId"].clone()));
        let successful = Value::from_iter(body.as_array().unwrap().iter().map(sent));
        std::future::ready(json!({ "Successful": successful, "Failed": [] }).to_string())
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, Router::new().route("/", post(answer))).into_future());
    for (is_fair, queue, key, group) in [
        (true, "orders", "acme/order-1", json!("acme")),
        (true, "orders", "order-1", Value::Null),
        (true, "orders.fifo", "acme/order-1", json!("acme/order-1")),
        (false, "orders", "acme/order-1", Value::Null),
    ] {
        let sink = SqsSink::new(at(address).fair(is_fair).sqs(), SinkConfig::default()).unwrap();
        let mut config = keylane::Config::default();
        config.delivery.tenant_separator = Some("/".to_owned());
        let builder = keylane::Outbox::builder(keylane::memory::MemoryPool::new()).config(config);
        let outbox = builder.handler(handler(sink, [Route::to(format!("http://{address}/1/{queue}"))]));
        let (outbox, event) = (outbox.build().await.unwrap(), RawEvent::new("order.placed", key, "{}"));
        outbox
            .transaction(async |tx| outbox.schedule_raw(tx, event, ScheduleOptions::new()).await)
            .await
            .unwrap();
        keylane::testing::run_until_idle(&outbox).await.unwrap();
        assert_eq!(std::mem::take(&mut *seen.lock().unwrap()), [group], "{is_fair} {queue} {key}");
    }
}

/// The SDK's default cache would sign with the expired credentials for another minute.
#[tokio::test]
async fn credentials_are_renewed_as_soon_as_their_source_is_back() {
    use aws_credential_types::{
        Credentials, StaticStabilityEligible,
        credential_fn::provide_credentials_fn,
        provider::{SharedCredentialsProvider, error::CredentialsError},
    };

    let (listener, signed) =
        (tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(Mutex::new(Vec::new())));
    let (address, seen) = (listener.local_addr().unwrap(), Arc::clone(&signed));
    let answer = move |headers: axum::http::HeaderMap, _: String| {
        seen.lock().unwrap().push(headers["authorization"].to_str().unwrap().to_owned());
        std::future::ready(StatusCode::FORBIDDEN)
    };
    tokio::spawn(axum::serve(listener, Router::new().route("/", post(answer))).into_future());
    // The access key and lifetime that the source offers. Without them it is unavailable.
    let offer = Arc::new(Mutex::new(Some(("FIRST", Duration::from_secs(1)))));
    let offered = Arc::clone(&offer);
    let source = provide_credentials_fn(move || {
        let credentials = offered.lock().unwrap().map(|(key, lifetime)| {
            let expiry = std::time::SystemTime::now() + lifetime;
            let mut credentials = Credentials::new(key, "secret", None, Some(expiry), "test");
            // As the providers of a container's or instance's role do.
            credentials.set_property(StaticStabilityEligible::default());
            credentials
        });
        std::future::ready(credentials.ok_or_else(|| CredentialsError::provider_error("unavailable")))
    });
    let config =
        aws_config::SdkConfig::builder().credentials_provider(SharedCredentialsProvider::new(source));
    let aws =
        Aws::from_config(config.build()).region("us-east-1").endpoint(format!("http://{address}")).unwrap();
    let pause = Duration::from_millis(100);
    let sink = SqsSink::new(aws.sqs(), SinkConfig::default().retry_after(pause)).unwrap();
    let sink = sink.route(Route::to(format!("http://{address}/1/orders")));
    let record = Record { delivery: keylane::testing::delivery(), payload: b"1".into() };
    for (next, wait) in [
        (None, pause * 12),
        (Some(("SECOND", Duration::from_secs(3_600))), pause * 2),
        (None, Duration::ZERO),
    ] {
        drop(sink.handle(&[&record]).await);
        *offer.lock().unwrap() = next;
        tokio::time::sleep(wait).await;
    }
    let signed = signed.lock().unwrap();
    assert!(signed[0].contains("FIRST") && signed[signed.len() - 1].contains("SECOND"), "{signed:?}");
}
