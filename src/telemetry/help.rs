//! The HELP text of each metric.

use metrics::{describe_counter, describe_gauge, describe_histogram};

const COUNTERS: [(&str, &str); 6] = [
    ("keylane_attempts_total", "Delivery attempts by handler and outcome."),
    ("keylane_heartbeats_total", "Successful heartbeats."),
    ("keylane_evictions_total", "Peers that this worker has evicted."),
    ("keylane_rejoins_total", "Times this worker has rejoined after an eviction or a failover."),
    ("keylane_lease_expirations_total", "Times the lease of this worker has expired."),
    ("keylane_database_errors_total", "Failed database calls."),
];

const HISTOGRAMS: [(&str, &str); 2] = [
    ("keylane_handler_duration_seconds", "Duration of a handler call or batch, including its transaction."),
    ("keylane_delivery_delay_seconds", "Time from the insert of a record to its successful call."),
];

const GAUGES: &[(&str, &str)] = &[
    ("keylane_backlog_records", "Undelivered records by status. Every worker reports the whole backlog."),
    ("keylane_backlog_capped", "1 if the backlog count of this status is a lower bound."),
    ("keylane_oldest_ready_age_seconds", "Longest wait of a record that is ready for delivery."),
    ("keylane_oldest_undelivered_age_seconds", "Longest wait of a retrying, throttled or held record."),
    ("keylane_stalled_since_seconds", "Unix time at which the records of a handler stopped getting through."),
    ("keylane_circuit_open", "1 while the circuit breaker of this handler is open on this worker."),
    ("keylane_blocked_keys", "Keys behind a failed, unroutable or undecodable record."),
    ("keylane_dead_letters", "Rows in the dead letter table."),
    ("keylane_alarm_active", "1 while the threshold of this alarm is exceeded."),
    ("keylane_alarm_threshold", "Threshold of this alarm, in records or seconds."),
    ("keylane_handler_paused", "1 while an operator has paused this handler."),
    ("keylane_partition_lag_seconds", "Age of the first pending record of a partition."),
    ("keylane_owned_partitions", "Partitions that this worker owns."),
    ("keylane_unowned_partitions", "Partitions without a live owner."),
];

/// Describes all metrics to the current recorder.
pub(super) fn describe() {
    COUNTERS.iter().for_each(|(name, help)| describe_counter!(*name, *help));
    HISTOGRAMS.iter().for_each(|(name, help)| describe_histogram!(*name, *help));
    GAUGES.iter().for_each(|(name, help)| describe_gauge!(*name, *help));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_exported_metric_is_described() {
        let names = include_str!("export.rs").split('"').filter(|text| text.starts_with("keylane_"));
        for name in names {
            assert!(
                [&COUNTERS[..], &HISTOGRAMS, GAUGES].concat().iter().any(|(known, _)| *known == name),
                "{name}"
            );
        }
    }
}
