//! One W3C trace from a request through a handler and the broker to a consumer, as an OTLP receiver sees it.

use std::{
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

use axum::{Router, body::Bytes, routing::post};
use keylane::{
    GenericHandler, HandlerError, Outbox, RawEvent, Record, RecordTypes, Registration, RetryPolicy,
    ScheduleOptions,
    memory::{Memory, MemoryPool},
};
use keylane_consumer::Consumer;
use keylane_kafka::{KafkaConfig, KafkaSink, Route};
use keylane_web::TraceIdLayer;
use opentelemetry::trace::TracerProvider;
use opentelemetry_http::{HttpClient, HttpError};
use opentelemetry_otlp::{SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_proto::tonic::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::any_value::Value,
    trace::v1::{Span, span::SpanKind, status::StatusCode},
};
use opentelemetry_sdk::trace::SdkTracerProvider;
use prost::Message;
use tower::{Layer, ServiceExt, service_fn};
use tracing::Instrument;
use tracing_subscriber::layer::SubscriberExt;

use crate::{
    away::BROKER,
    broker,
    log::Log,
    scene::{Scene, Script},
    stage::{Told, config, take},
};

const CALLER: &str = "00-11111111111111111111111111111111-2222222222222222-01";

/// The exporter has a thread without a runtime.
#[derive(Debug)]
struct Blocking;

#[async_trait::async_trait]
impl HttpClient for Blocking {
    async fn send_bytes(&self, request: http::Request<Bytes>) -> Result<http::Response<Bytes>, HttpError> {
        let (host, path, body) = (request.uri().authority().unwrap(), request.uri().path(), request.body());
        let (mut stream, mut response) = (TcpStream::connect(host.as_str())?, String::new());
        write!(stream, "POST {path} HTTP/1.0\r\ncontent-length: {}\r\n\r\n", body.len())?;
        stream.write_all(body)?;
        stream.read_to_string(&mut response)?;
        Ok(http::Response::builder().status(&response[9..12]).body(Bytes::new())?)
    }
}

async fn receiver() -> (SdkTracerProvider, std::sync::mpsc::Receiver<Span>) {
    let (sender, spans) = std::sync::mpsc::channel();
    let receive = move |body: Bytes| async move {
        let resources = ExportTraceServiceRequest::decode(body).unwrap().resource_spans.into_iter();
        resources
            .flat_map(|of| of.scope_spans)
            .flat_map(|of| of.spans)
            .for_each(|span| sender.send(span).unwrap());
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}/v1/traces", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, Router::new().route("/v1/traces", post(receive))).into_future());
    let exporter =
        SpanExporter::builder().with_http().with_http_client(Blocking).with_endpoint(endpoint).build();
    (SdkTracerProvider::builder().with_batch_exporter(exporter.unwrap()).build(), spans)
}

async fn schedule(outbox: &Outbox<Memory>, options: ScheduleOptions) {
    let event = RawEvent::new("order.placed", "order-1", "{}");
    outbox.transaction(async |tx| outbox.schedule_raw(tx, event, options).await).await.unwrap();
}

async fn outbox(handler: Registration) -> Outbox<Memory> {
    Outbox::builder(MemoryPool::new())
        .default_headers(keylane_web::event_headers)
        .handler(handler)
        .build()
        .await
        .unwrap()
}

/// Fails once, and then schedules another event.
struct Forward(Outbox<Memory>);

impl GenericHandler for Forward {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        if record.delivery.attempt == 1 {
            return Err(HandlerError::new("warehouse busy"));
        }
        tracing::info!("forwarding");
        schedule(&self.0, ScheduleOptions::new()).await;
        Ok(())
    }
}

/// Sends one event all the way. Returns the consumer, which is still running.
async fn journey(options: ScheduleOptions, server: tracing::Span) -> keylane_consumer::Running {
    let topic = broker::topic_of(1).await;
    let sink = KafkaSink::new(KafkaConfig::new(broker::address())).unwrap();
    let second = outbox(sink.route(Route::to(&topic)).registration("kafka")).await;
    let forward = Registration::generic("forward", RecordTypes::all(), Forward(second.clone()));
    let first = outbox(forward.retry(RetryPolicy::fixed(Duration::from_millis(1)))).await;
    let workers = [first.start().await.unwrap(), second.start().await.unwrap()];
    let (handler, mut seen) = Told::new(async |_| Ok(()));
    let consumer = Consumer::builder(config(&broker::unused_name())).topic(topic.as_str(), handler);
    let consumer = consumer.dead_letters(broker::topic_of(1).await).start().unwrap();
    let service = TraceIdLayer::new().layer(service_fn(move |_| {
        let (first, options) = (first.clone(), options.clone());
        async move {
            schedule(&first, options).await;
            http::Response::builder().body(())
        }
    }));
    let request = http::Request::builder().header("traceparent", CALLER).body(()).unwrap();
    service.oneshot(request).instrument(server).await.unwrap();
    take(&mut seen, 1).await;
    for running in workers {
        running.shutdown().await;
    }
    consumer
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn one_trace_reaches_the_collector() {
    assert_one_tree(tracing::Span::none, "").await;
    assert_one_tree(|| tracing::info_span!("server"), " < server").await;
}

async fn assert_one_tree(server: fn() -> tracing::Span, root: &str) {
    let _shared = BROKER.read().await;
    let (provider, spans) = receiver().await;
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("test"));
    // With a single subscriber, a callsite that another test reaches first would be cached as disabled.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _guard = tracing::subscriber::set_default(tracing_subscriber::registry().with(layer));
    let server = server();
    keylane::telemetry::set_parent(&server, Some(CALLER), None);
    journey(ScheduleOptions::new(), server).await.shutdown().await;
    tokio::task::spawn_blocking(move || provider.shutdown()).await.unwrap().unwrap();

    let spans = Vec::from_iter(spans.try_iter());
    let parent = |span: &&Span| {
        spans.iter().find(|of| of.span_id == span.parent_span_id && of.trace_id == span.trace_id)
    };
    let path = |span| {
        Vec::from_iter(std::iter::successors(Some(span), parent).map(|span| span.name.as_str())).join(" < ")
    };
    let mut paths = Vec::from_iter(spans.iter().filter(|span| span.name != "server").map(path));
    paths.sort();
    let expected = [
        "consume < handle < request",
        "handle < handle < request",
        "handle < request",
        "handle < request",
        "request",
    ];
    assert_eq!(paths, expected.map(|path| format!("{path}{root}")));
    for top in spans.iter().filter(|span| parent(span).is_none()) {
        assert_eq!((&top.trace_id[..], &top.parent_span_id[..]), (&[0x11; 16][..], &[0x22; 8][..]));
    }
    let consumed = spans.iter().find(|span| span.name == "consume").unwrap();
    assert_eq!((consumed.kind(), attribute(consumed, "messaging.system")), (SpanKind::Consumer, "kafka"));
}

fn attribute<'a>(span: &'a Span, key: &str) -> &'a str {
    let value = span.attributes.iter().find(|pair| pair.key == key).and_then(|pair| pair.value.as_ref());
    match value.and_then(|value| value.value.as_ref()) {
        Some(Value::StringValue(text)) => text,
        _ => "",
    }
}

/// Fails in three ways before it succeeds.
struct Unlucky;

impl GenericHandler for Unlucky {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        match record.delivery.attempt {
            1 => Err(HandlerError::new("ada@example.com is unknown").class("address")),
            2 => panic!("a bug"),
            3 => std::future::pending().await,
            _ => Ok(()),
        }
    }
}

#[tokio::test]
async fn handler_spans_follow_the_messaging_conventions() {
    let (provider, spans) = receiver().await;
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("test"));
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _guard = tracing::subscriber::set_default(tracing_subscriber::registry().with(layer));
    let handler =
        Registration::generic("mail", RecordTypes::all(), Unlucky).timeout(Duration::from_millis(50));
    let outbox = outbox(handler.retry(RetryPolicy::fixed(Duration::from_millis(1)).max_retries(3))).await;
    schedule(&outbox, ScheduleOptions::new()).await;
    keylane::testing::run_until_idle(&outbox).await.unwrap();
    tokio::task::spawn_blocking(move || provider.shutdown()).await.unwrap().unwrap();

    let spans = Vec::from_iter(spans.try_iter().filter(|span| span.name == "handle"));
    let is_error =
        |span: &Span| span.status.as_ref().is_some_and(|status| status.code() == StatusCode::Error);
    let ends = Vec::from_iter(spans.iter().map(|span| (is_error(span), attribute(span, "error.type"))));
    assert_eq!(ends, [(true, "address"), (true, "panic"), (true, "cancelled"), (false, "")]);
    for span in &spans {
        let keys = ["system", "operation.type", "destination.name", "consumer.group.name"];
        let values = keys.map(|key| attribute(span, &format!("messaging.{key}")));
        assert_eq!(
            (span.kind(), values),
            (SpanKind::Consumer, ["keylane", "process", "order.placed", "mail"])
        );
        assert!(!format!("{span:?}").contains("ada@example.com"));
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn logs_carry_the_trace_and_metrics_the_lag_and_cost() {
    let _shared = BROKER.read().await;
    let (log, _guard) = Log::begin();
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let consumer = journey(ScheduleOptions::new().trace_id("4bf9"), tracing::Span::none()).await;
    let (inside, retry) = (log.lines_with("forwarding").concat(), log.lines_with("warehouse busy").concat());
    for field in [r#"handler="forward""#, "event_id=", r#"trace_id="4bf9""#, "attempt=2"] {
        assert!(inside.contains(field), "{field}: {inside}");
    }
    assert!(retry.contains("retrying") && retry.contains("4bf9"), "{retry}");

    let has = |name, value| {
        recorder.handle().render().lines().any(|line| line.starts_with(name) && line.ends_with(value))
    };
    let reported = async {
        while !has("keylane_consumer_lag_messages", " 0") {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), reported).await.unwrap();
    consumer.shutdown().await;
    assert!(
        has("keylane_consumer_duration_seconds_count", " 1") && has("keylane_consumer_lag_messages", " NaN")
    );
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_filter_of_warnings_drops_the_consume_span_but_keeps_its_trace() {
    use tracing_subscriber::{EnvFilter, Layer};

    let (scene, (provider, spans)) = (Scene::new().await, receiver().await);
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("test"));
    let layer = layer.with_filter(EnvFilter::new("warn,consumer=info"));
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _guard = tracing::subscriber::set_default(tracing_subscriber::registry().with(layer));
    broker::send_raw(&scene.topic, &[("traceparent", CALLER)], Some("order")).await;
    let script = Script::new(|_| tracing::info_span!("bill").in_scope(|| Ok(())));
    let running = scene.builder(|config| config).topic(&scene.topic, script).start().unwrap();
    scene.until_committed(1).await;
    running.shutdown().await;
    tokio::task::spawn_blocking(move || provider.shutdown()).await.unwrap().unwrap();
    let spans = Vec::from_iter(spans.try_iter().map(|span| (span.name, span.parent_span_id)));
    assert_eq!(spans, [("bill".to_owned(), vec![0x22; 8])]);
}
