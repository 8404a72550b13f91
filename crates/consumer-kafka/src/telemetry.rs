//! The span, the log line and the metrics of a message.

use keylane::HandlerError;
use tokio::time::Instant;
use tracing::Instrument;
#[cfg(feature = "otel")]
use tracing_opentelemetry::OpenTelemetrySpanExt;

use crate::message::Message;

/// Runs the work for a message within its span, and measures it.
pub(crate) async fn observed<T, S>(
    message: &Message,
    group: &str,
    work: impl Future<Output = Result<T, (S, HandlerError)>> + Send,
) -> Result<T, (S, HandlerError)> {
    let (span, began) = (message.span(group), Instant::now());
    #[cfg(feature = "otel")]
    let work = {
        describe(&span, message, group);
        let trace = message.trace();
        keylane::inner::within_trace(
            &span,
            trace.traceparent.as_deref(),
            trace.tracestate.as_deref(),
            Box::pin(work),
        )
    };
    let result = work.instrument(span.clone()).await;
    let (took, outcome) = (began.elapsed(), if result.is_ok() { "ok" } else { "error" });
    tracing::debug!(target: "keylane_consumer", parent: &span, ?took, outcome, "message consumed");
    #[cfg(feature = "otel")]
    if let Err((_, error)) = &result {
        span.set_attribute("error.type", error.fault().class.unwrap_or(error.kind().as_str()).to_owned());
        span.record("otel.status_code", "error");
    }
    #[cfg(feature = "metrics")]
    metrics::histogram!(
        "keylane_consumer_duration_seconds",
        "group" => group.to_owned(), "topic" => message.topic().to_owned(), "outcome" => outcome,
    )
    .record(took);
    result
}

/// Sets the parent of the span, and the attributes of the messaging conventions.
#[cfg(feature = "otel")]
fn describe(span: &tracing::Span, message: &Message, group: &str) {
    let trace = message.trace();
    keylane::telemetry::set_parent(span, trace.traceparent.as_deref(), trace.tracestate.as_deref());
    span.set_attribute("messaging.system", "kafka");
    span.set_attribute("messaging.operation.name", "consume");
    span.set_attribute("messaging.operation.type", "process");
    span.set_attribute("messaging.consumer.group.name", group.to_owned());
    span.set_attribute("messaging.destination.name", message.topic().to_owned());
    span.set_attribute("messaging.destination.partition.id", message.partition().to_string());
    span.set_attribute("messaging.kafka.offset", message.offset());
    span.set_attribute("messaging.message.id", message.event_id().to_owned());
}

/// Publishes the lag of the partitions of this member. A lag that it no longer knows becomes NaN.
#[cfg(feature = "metrics")]
pub(crate) fn export_lag(
    group: &str,
    before: &[crate::source::PartitionLag],
    now: &[crate::source::PartitionLag],
) {
    metrics::describe_gauge!(
        "keylane_consumer_lag_messages",
        "Messages of a partition that are not consumed yet."
    );
    metrics::describe_histogram!(
        "keylane_consumer_duration_seconds",
        "Duration of the work for one message."
    );
    let lost = before
        .iter()
        .filter(|old| now.iter().all(|lag| lag.partition != old.partition || lag.topic != old.topic));
    for (lag, value) in
        lost.map(|lag| (lag, f64::NAN)).chain(now.iter().map(|lag| (lag, lag.messages as f64)))
    {
        let labels = [
            ("group", group.to_owned()),
            ("topic", lag.topic.clone()),
            ("partition", lag.partition.to_string()),
        ];
        metrics::gauge!("keylane_consumer_lag_messages", &labels).set(value);
    }
}

/// Describes the metrics of a topic. The counter starts at zero, so that an alert sees its first increase.
pub(crate) fn register(group: &str, topic: &str) {
    #[cfg(feature = "metrics")]
    {
        metrics::describe_counter!("keylane_consumer_dead_letters_total", "Dead letters that were sent.");
        metrics::describe_counter!(
            "keylane_consumer_skipped_total",
            "Messages skipped, other than duplicates."
        );
        metrics::describe_gauge!("keylane_consumer_stalled_seconds", "Duration of a stall, or 0.");
    }
    count_dead_letters(group, topic, 0);
}

#[cfg_attr(not(feature = "metrics"), expect(unused_variables))]
pub(crate) fn count_dead_letters(group: &str, topic: &str, letters: u64) {
    #[cfg(feature = "metrics")]
    metrics::counter!("keylane_consumer_dead_letters_total", "group" => group.to_owned(), "topic" => topic.to_owned())
        .increment(letters);
}

#[cfg_attr(not(feature = "metrics"), expect(unused_variables))]
pub(crate) fn count_skipped(group: &str, topic: &str, reason: &'static str) {
    #[cfg(feature = "metrics")]
    metrics::counter!(
        "keylane_consumer_skipped_total",
        "group" => group.to_owned(), "topic" => topic.to_owned(), "reason" => reason,
    )
    .increment(1);
}

#[cfg_attr(not(feature = "metrics"), expect(unused_variables))]
pub(crate) fn export_stall(group: &str, topic: &str, reason: &'static str, waited: std::time::Duration) {
    #[cfg(feature = "metrics")]
    metrics::gauge!(
        "keylane_consumer_stalled_seconds",
        "group" => group.to_owned(), "topic" => topic.to_owned(), "reason" => reason,
    )
    .set(waited);
}
