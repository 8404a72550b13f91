//! W3C trace context, through the `tracing-opentelemetry` layer of the application.

use std::collections::HashMap;

use futures::future::BoxFuture;
use opentelemetry::{
    Context,
    context::FutureExt,
    propagation::TextMapPropagator,
    trace::{Status, TraceContextExt},
};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use crate::model::record::{Headers, Record};

/// The default limit of the OpenTelemetry SDK.
const LINKS: usize = 128;

/// The value of a span's field `otel.kind`.
pub(super) const KIND: Option<&str> = Some("consumer");

/// Makes a span a child of the context in these W3C headers. Call it before the span is entered. A missing or
/// invalid `traceparent` is ignored.
///
/// ```
/// let span = tracing::info_span!("consume");
/// keylane::telemetry::set_parent(&span, Some("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"), None);
/// ```
pub fn set_parent(span: &Span, traceparent: Option<&str>, tracestate: Option<&str>) {
    if let Some(context) = extract(traceparent, tracestate) {
        // It fails if no layer exports the span.
        let _ = span.set_parent(context);
    }
}

/// Links the span of a batch to the traces of its records.
pub(super) fn link<'a>(span: &Span, traces: impl Iterator<Item = (Option<&'a str>, Option<&'a str>)>) {
    for context in traces.filter_map(|(parent, state)| extract(parent, state)).take(LINKS) {
        span.add_link(context.span().span_context().clone());
    }
}

/// Sets the attributes of the messaging conventions. Unlike fields, they do not repeat in every log line.
pub(super) fn describe(span: &Span, records: &[&Record]) {
    let Some(Record { delivery, .. }) = records.first().filter(|_| !span.is_disabled()) else { return };
    span.set_attribute("messaging.system", "keylane");
    span.set_attribute("messaging.operation.name", "handle");
    span.set_attribute("messaging.operation.type", "process");
    span.set_attribute("messaging.consumer.group.name", delivery.handler.to_string());
    if records.iter().all(|record| record.delivery.record_type == delivery.record_type) {
        span.set_attribute("messaging.destination.name", delivery.record_type.to_string());
    }
    if records.len() > 1 {
        span.set_attribute("messaging.batch.message_count", records.len() as i64);
    } else {
        span.set_attribute("messaging.message.id", delivery.event_id.to_string());
        span.set_attribute("messaging.destination.partition.id", delivery.partition.to_string());
    }
}

/// The status has no description, because the text of an error may quote a payload.
pub(super) fn fail(span: &Span, error_type: &str) {
    span.set_attribute("error.type", error_type.to_owned());
    span.set_status(Status::error(""));
}

/// Keeps the spans of a call in the record's trace if the exporter filters out the span around it.
pub fn within<'a, T: 'a>(
    span: &Span,
    traceparent: Option<&str>,
    tracestate: Option<&str>,
    call: BoxFuture<'a, T>,
) -> BoxFuture<'a, T> {
    match extract(traceparent.filter(|_| !span.context().has_active_span()), tracestate) {
        Some(context) => Box::pin(call.with_context(context)),
        None => call,
    }
}

/// Writes the context of the innermost exported span, if there is one.
pub(super) fn inject(headers: &mut Headers) {
    // A span that the exporter filters out has no context, but its nearest exported ancestor has activated one.
    let context =
        Some(Span::current().context()).filter(Context::has_active_span).unwrap_or_else(Context::current);
    let mut carrier = HashMap::new();
    TraceContextPropagator::new().inject_context(&context, &mut carrier);
    headers.extend(carrier.into_iter().filter(|(_, value)| !value.is_empty()));
}

fn extract(parent: Option<&str>, state: Option<&str>) -> Option<Context> {
    let headers = [("traceparent", parent?), ("tracestate", state.unwrap_or_default())];
    let carrier = HashMap::from(headers.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let context = TraceContextPropagator::new().extract_with_context(&Context::new(), &carrier);
    context.has_active_span().then_some(context)
}
