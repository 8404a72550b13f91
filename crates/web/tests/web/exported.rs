//! The spans of a request and its event, as an OpenTelemetry exporter sees them.

use std::sync::{Arc, Mutex};

use http::{Request, Response};
use keylane::{
    GenericHandler, HandlerError, Outbox, RawEvent, Record, RecordTypes, Registration, ScheduleOptions,
    memory::{Memory, MemoryPool},
};
use keylane_web::{BoxError, TraceIdLayer};
use opentelemetry::trace::{SpanId, TracerProvider};
use opentelemetry_sdk::{
    error::OTelSdkResult,
    trace::{SdkTracerProvider, SpanData, SpanExporter},
};
use tower::{ServiceBuilder, ServiceExt};
use tracing::{Instrument, Span, subscriber::DefaultGuard};
use tracing_subscriber::{EnvFilter, Layer, layer::SubscriberExt};

use crate::log::Log;

const CALLER: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

#[derive(Clone, Debug, Default)]
struct Exported(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for Exported {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.0.lock().unwrap().extend(batch);
        Ok(())
    }
}

impl Exported {
    /// Installs an exporter and a log, each with its own filter.
    fn begin(exported: &str, logged: &str) -> (Self, Log, DefaultGuard) {
        let (spans, log) = (Self::default(), Log::begin().0);
        let tracer = SdkTracerProvider::builder().with_simple_exporter(spans.clone()).build().tracer("test");
        let writer = log.clone();
        let lines = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(move || writer.clone());
        let subscriber = tracing_subscriber::registry()
            .with(lines.with_filter(EnvFilter::new(logged)))
            .with(tracing_opentelemetry::layer().with_tracer(tracer).with_filter(EnvFilter::new(exported)));
        (spans, log, tracing::subscriber::set_default(subscriber))
    }

    /// The trace id of the span `mail`, and its ancestors.
    fn path(&self) -> (String, String) {
        let spans = self.0.lock().unwrap();
        let mut span = spans.iter().find(|span| span.name == "mail").unwrap();
        let (trace, mut path) = (span.span_context.trace_id(), Vec::new());
        while let Some(parent) = spans.iter().find(|of| of.span_context.span_id() == span.parent_span_id) {
            path.push(&*parent.name);
            span = parent;
        }
        if span.parent_span_id != SpanId::INVALID {
            assert_eq!(format!("00-{trace}-{}-01", span.parent_span_id), CALLER);
            path.push("caller");
        }
        (trace.to_string(), path.join(" < "))
    }
}

struct Mailer;

impl GenericHandler for Mailer {
    async fn handle(&self, _: &Record) -> Result<(), HandlerError> {
        tracing::info_span!("mail").in_scope(|| tracing::warn!("at work"));
        Ok(())
    }
}

async fn outbox() -> Outbox<Memory> {
    let builder = Outbox::builder(MemoryPool::new()).default_headers(keylane_web::event_headers);
    builder.handler(Registration::generic("mailer", RecordTypes::all(), Mailer)).build().await.unwrap()
}

#[tracing::instrument(skip_all)]
async fn place(outbox: Outbox<Memory>) -> Result<Response<()>, BoxError> {
    tracing::warn!("at work");
    let event = RawEvent::new("order.placed", "order-1", "{}");
    let scheduled =
        outbox.transaction(async |tx| outbox.schedule_raw(tx, event, ScheduleOptions::new()).await);
    scheduled.instrument(tracing::debug_span!("insert")).await.unwrap();
    Ok(Response::new(()))
}

/// Serves a request within `server`, and delivers its event. Returns `X-Trace-Id`.
async fn order(caller: Option<&str>, server: Span) -> String {
    let outbox = outbox().await;
    let shared = outbox.clone();
    let service = ServiceBuilder::new().layer(TraceIdLayer::new()).service_fn(move |_| place(shared.clone()));
    let request = caller.iter().fold(Request::builder(), |request, of| request.header("traceparent", *of));
    let response = service.oneshot(request.body(()).unwrap()).instrument(server).await.unwrap();
    keylane::testing::run_until_idle(&outbox).await.unwrap();
    response.headers()["x-trace-id"].to_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_request_continues_the_trace_of_its_caller() {
    // A server span that ignores the caller cannot be part of its trace.
    for server in [Span::none, || tracing::info_span!("server")] {
        let (spans, _, _guard) = Exported::begin("info", "debug");
        let id = order(Some(CALLER), server()).await;
        assert_eq!(spans.path(), (id, "handle < place < request < caller".into()));
    }
}

#[tokio::test]
async fn a_new_trace_id_is_the_exported_one() {
    let (spans, _, _guard) = Exported::begin("info", "info");
    let id = order(None, Span::none()).await;
    assert_eq!(spans.path(), (id, "handle < place < request".into()));
}

#[tokio::test]
async fn the_server_span_of_the_service_stays_the_parent() {
    for (caller, root) in [(Some(CALLER), "server < caller"), (None, "server")] {
        let (spans, _, _guard) = Exported::begin("info", "debug");
        let server = tracing::info_span!("server");
        keylane::telemetry::set_parent(&server, caller, None);
        let id = order(caller, server).await;
        assert_eq!(spans.path(), (id, format!("handle < place < request < {root}")));
    }
}

#[tokio::test]
async fn an_event_from_a_filtered_span_keeps_its_trace() {
    let (spans, _, _guard) = Exported::begin("info", "debug");
    let outbox = outbox().await;
    place(outbox.clone()).await.unwrap();
    keylane::testing::run_until_idle(&outbox).await.unwrap();
    assert_eq!(spans.path().1, "handle < place");
}

#[tokio::test]
async fn an_exporter_of_only_the_services_spans_gets_one_trace() {
    let (spans, _, _guard) = Exported::begin("web=info", "info");
    let id = order(Some(CALLER), Span::none()).await;
    assert_eq!(spans.path(), (id, "place < caller".into()));
}

#[tokio::test]
async fn the_manuals_filter_keeps_the_trace_id() {
    for exported in ["info", "off"] {
        let (_, log, _guard) = Exported::begin(exported, "warn,keylane=info");
        let id = order(None, Span::none()).await;
        let lines = log.lines_with("at work");
        assert!(lines.len() == 2 && lines.iter().all(|line| line.contains(&id)), "{lines:?}");
    }
}

#[tokio::test]
async fn a_filter_of_warnings_drops_our_spans_but_keeps_their_trace() {
    let (spans, _, _guard) = Exported::begin("warn,web=info", "warn");
    let id = order(Some(CALLER), Span::none()).await;
    assert_eq!(spans.path(), (id, "place < caller".into()));
}
