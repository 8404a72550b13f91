//! The span around a handler call, and the trace that events scheduled from it inherit.

use futures::future::BoxFuture;
use tracing::{Instrument, Span};

use super::otel;
use crate::model::record::{Headers, Record, TRACE_ID_HEADER};

const TRACE_HEADERS: [&str; 3] = [TRACE_ID_HEADER, "traceparent", "tracestate"];

tokio::task_local! {
    static INHERITED: Headers;
}

/// The result of a call, as its span shows it.
pub(crate) trait CallResult {
    /// The class or kind of its first error.
    fn error_type(&self) -> Option<&str>;
}

/// Marks the span of a call that never returns: it has panicked, timed out or lost its lease.
struct Unfinished(Option<Span>);

impl Unfinished {
    fn finish(mut self) -> Option<Span> {
        self.0.take()
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some(span) = &self.0 {
            otel::fail(span, if std::thread::panicking() { "panic" } else { "cancelled" });
        }
    }
}

/// Makes a call within its span. The span of a batch has the fields of its first record.
pub(crate) fn traced<'a, T: CallResult + 'a>(
    records: &[&Record],
    call: impl FnOnce() -> BoxFuture<'a, T>,
) -> BoxFuture<'a, T> {
    let Some((first, others)) = records.split_first() else { return call() };
    let (span, trace) = (span(first, records.len()), trace_of(first));
    if span.is_disabled() && trace == [None; 3] {
        return call();
    }
    let is_one_trace = others.iter().all(|other| trace_of(other) == trace);
    match is_one_trace {
        true => otel::set_parent(&span, trace[1], trace[2]),
        false => otel::link(&span, records.iter().map(|record| trace_of(record)).map(|of| (of[1], of[2]))),
    }
    let headers = TRACE_HEADERS.into_iter().zip(trace).filter(|_| is_one_trace);
    let headers = headers.filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned()))).collect();
    otel::describe(&span, records);
    let unfinished = Unfinished(otel::KIND.map(|_| span.clone()));
    let parent = trace[1].filter(|_| is_one_trace);
    let call = otel::within(&span, parent, trace[2], span.in_scope(call)).instrument(span);
    Box::pin(INHERITED.scope(headers, async move {
        let result = call.await;
        if let Some((span, error_type)) = unfinished.finish().zip(result.error_type()) {
            otel::fail(&span, error_type);
        }
        result
    }))
}

/// The trace headers to add to an event with these headers. An event that names another trace keeps it.
pub(crate) fn inherited(given: impl Fn(&str) -> Option<String>) -> Headers {
    if given("traceparent").is_some() {
        return Headers::new();
    }
    let mut headers = INHERITED.try_with(Headers::clone).unwrap_or_default();
    if given(TRACE_ID_HEADER).is_some_and(|id| headers.get(TRACE_ID_HEADER) != Some(&id)) {
        headers.clear();
    }
    otel::inject(&mut headers);
    headers
}

/// The header `trace_id`, or the trace id in `traceparent`.
pub(crate) fn trace_id(record: &Record) -> Option<&str> {
    let [id, parent, _] = trace_of(record);
    id.or_else(|| parent?.split('-').nth(1))
}

fn trace_of(record: &Record) -> [Option<&str>; 3] {
    TRACE_HEADERS.map(|name| record.delivery.headers.get(name).map(String::as_str))
}

fn span(record: &Record, records: usize) -> Span {
    let delivery = &record.delivery;
    tracing::info_span!(
        target: "keylane",
        "handle",
        handler = delivery.handler.as_str(),
        event_id = %delivery.event_id,
        trace_id = trace_id(record),
        attempt = delivery.attempt,
        records = (records > 1).then_some(records),
        otel.kind = otel::KIND,
    )
}
