//! W3C trace context, through the `tracing-opentelemetry` layer of the application.

use std::collections::HashMap;

use opentelemetry::{Context, propagation::TextMapPropagator, trace::TraceContextExt};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use crate::model::record::Headers;

/// The default limit of the OpenTelemetry SDK.
const LINKS: usize = 128;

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

/// Writes the context of the current span, if it has one.
pub(super) fn inject(headers: &mut Headers) {
    let mut carrier = HashMap::new();
    TraceContextPropagator::new().inject_context(&Span::current().context(), &mut carrier);
    headers.extend(carrier.into_iter().filter(|(_, value)| !value.is_empty()));
}

fn extract(parent: Option<&str>, state: Option<&str>) -> Option<Context> {
    let headers = [("traceparent", parent?), ("tracestate", state.unwrap_or_default())];
    let carrier = HashMap::from(headers.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let context = TraceContextPropagator::new().extract_with_context(&Context::new(), &carrier);
    context.has_active_span().then_some(context)
}
