//! Joins a request to its OpenTelemetry trace, through the application's `tracing-opentelemetry` layer.

use std::collections::HashMap;

use http::HeaderMap;
use opentelemetry::{
    Context,
    context::{FutureExt, WithContext},
    propagation::TextMapPropagator,
    trace::TraceContextExt,
};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use super::parent::Parent;

/// Starts the span of a request. Returns its context, or that of its parent if the span is not exported.
pub(super) fn start(span: &Span, caller: Option<&Parent>) -> Option<Parent> {
    let (outer, parent) = (active(), continuing(caller));
    let (outer, chosen) = (outer.span().span_context().clone(), parent.span().span_context().clone());
    let has_layer = span.set_parent(parent.clone()).is_ok();
    if has_layer && (chosen.is_remote() || !chosen.is_valid()) {
        span.record("otel.kind", "server");
    }
    if outer != chosen {
        span.add_link(outer);
    }
    inject(&span.context()).or_else(|| inject(&parent))
}

/// The context of the innermost exported span.
pub(super) fn current() -> Option<Parent> {
    inject(&active())
}

/// Keeps the spans of `work` in the trace, even if the exporter filters out the span of the request.
pub(super) fn within<F: Future>(parent: Option<&Parent>, work: F) -> WithContext<F> {
    work.with_context(continuing(parent))
}

/// A span that the exporter filters out has no context, but its nearest exported ancestor has activated one.
fn active() -> Context {
    Some(Span::current().context()).filter(Context::has_active_span).unwrap_or_else(Context::current)
}

/// The active context, unless `parent` belongs to another trace.
fn continuing(parent: Option<&Parent>) -> Context {
    let active = active();
    match parent {
        Some(parent) if active.span().span_context().trace_id().to_string() != parent.trace_id() => {
            let headers =
                [("traceparent", parent.text()), ("tracestate", parent.state().unwrap_or_default())];
            let carrier = HashMap::from(headers.map(|(name, value)| (name.to_owned(), value.to_owned())));
            TraceContextPropagator::new().extract_with_context(&active, &carrier)
        }
        _ => active,
    }
}

fn inject(context: &Context) -> Option<Parent> {
    // A remote context is the caller's, whose headers are passed on as they came.
    if context.span().span_context().is_remote() {
        return None;
    }
    let mut carrier = HashMap::new();
    TraceContextPropagator::new().inject_context(context, &mut carrier);
    Parent::of(&HeaderMap::try_from(&carrier).ok()?)
}
