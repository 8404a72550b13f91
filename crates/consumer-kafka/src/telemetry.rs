//! The span, the log line and the metrics of a message.

use keylane::HandlerError;
use tokio::time::Instant;
use tracing::Instrument;

use crate::message::Message;

/// Runs the work for a message within its span, and measures it.
pub(crate) async fn observed(
    message: &Message,
    group: &str,
    work: impl Future<Output = Result<(), HandlerError>>,
) -> Result<(), HandlerError> {
    let (span, began) = (message.span(group), Instant::now());
    #[cfg(feature = "otel")]
    keylane::telemetry::set_parent(
        &span,
        message.trace().traceparent.as_deref(),
        message.trace().tracestate.as_deref(),
    );
    let result = work.instrument(span.clone()).await;
    let (took, outcome) = (began.elapsed(), if result.is_ok() { "ok" } else { "error" });
    tracing::debug!(target: "keylane_consumer", parent: &span, ?took, outcome, "message consumed");
    #[cfg(feature = "metrics")]
    metrics::histogram!(
        "keylane_consumer_duration_seconds",
        "group" => group.to_owned(), "topic" => message.topic().to_owned(), "outcome" => outcome,
    )
    .record(took);
    result
}

/// Publishes the lag of the partitions of this member. That of a partition it has lost becomes NaN.
#[cfg(feature = "metrics")]
pub(crate) fn export_lag(
    group: &str,
    before: &[crate::source::PartitionLag],
    now: &[crate::source::PartitionLag],
) {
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
