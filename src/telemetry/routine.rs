//! Log lines for the signals of normal operation.

use super::Signal;
use crate::model::name::Name;

/// Writes a signal that needs no action. The field `signal` names it, for filters.
pub(super) fn log(signal: &Signal) {
    match signal {
        Signal::Joined { instance } => {
            tracing::info!(target: "keylane", signal = "Joined", %instance, "workers started")
        }
        Signal::Left { instance } => {
            tracing::info!(target: "keylane", signal = "Left", %instance, "workers stopped")
        }
        Signal::PartitionsGranted { partitions } => {
            tracing::info!(target: "keylane", signal = "PartitionsGranted", %partitions, "acquired partitions")
        }
        Signal::PartitionsReleased { partitions } => {
            tracing::info!(target: "keylane", signal = "PartitionsReleased", %partitions, "released partitions")
        }
        Signal::ObservationInterrupted => {
            tracing::info!(target: "keylane", signal = "ObservationInterrupted", "peers could not be observed for a while; their timeouts start again");
        }
        Signal::FallbackTaken { record, lane } => tracing::info!(
            target: "keylane", signal = "FallbackTaken", record, partition = %lane.partition, handler = %lane.handler,
            "the fallback handler has completed a failed record"
        ),
        Signal::LostReplyResolved { applied } => {
            tracing::info!(target: "keylane", signal = "LostReplyResolved", applied, "resolved a write whose response was lost");
        }
        Signal::PausesChanged { handlers } => {
            tracing::info!(target: "keylane", signal = "PausesChanged", paused = list(handlers), "the paused handlers have changed");
        }
        _ => tracing::info!(target: "keylane", ?signal),
    }
}

/// Names as one field of a line.
pub(super) fn list(names: &[Name]) -> String {
    Vec::from_iter(names.iter().map(Name::as_str)).join(", ")
}
