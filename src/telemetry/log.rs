//! The observer that writes the log. Every outbox has it.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use super::{
    AlarmKind, Observer, POOL_CALL, Signal,
    alarms::LIST_RETRYING,
    outage::{Line, Outage},
};
use crate::{model::name::Name, support::clock::Clock};

/// Writes signals to `tracing`, target `keylane`. An outage of the database writes one line when it begins,
/// one line per minute and one when it ends, however many calls fail. A target that is unavailable writes a
/// line per minute and handler.
#[derive(Debug, Default)]
pub struct LogObserver {
    database: Mutex<Outage>,
    pool: Mutex<Outage>,
    /// By handler. Added by the first signal of a handler; there are as many as handlers.
    targets: Mutex<HashMap<Name, Outage>>,
}

impl Observer for LogObserver {
    fn on(&self, signal: &Signal) {
        if stall(signal) || alarm(signal) || takeover(signal) || self.target(signal) || self.pool(signal) {
            return;
        }
        match signal {
            Signal::Evicted { instance } => {
                tracing::warn!(target: "keylane", %instance, "evicted by another instance; rejoining");
            }
            Signal::LeaseLapsed => tracing::warn!(target: "keylane", "lease expired; delivery paused"),
            Signal::ClaimsLost { partitions } => {
                tracing::warn!(target: "keylane", %partitions, "lost partition ownership; rejoining");
            }
            Signal::ClaimsDiffer { selected, claimed } => tracing::warn!(
                target: "keylane", selected, claimed, "a claim has selected and updated different numbers of records"
            ),
            Signal::ClaimsOutlived { records } => tracing::warn!(
                target: "keylane", records, "claims outlived their leases; newer owners keep what they have written"
            ),
            Signal::CrashesSuspected { partitions } => tracing::warn!(
                target: "keylane", %partitions, "earlier owners have crashed here; handler calls are tracked"
            ),
            Signal::ServerChanged { instance } => tracing::warn!(
                target: "keylane", %instance,
                "database failover or crash detected; rejoining"
            ),
            Signal::NotificationsAbsent { error } => {
                tracing::info!(target: "keylane", error, "commit notifications unavailable; polling only");
            }
            Signal::WorkersDropped { instance } => tracing::warn!(
                target: "keylane", %instance,
                "workers dropped without a shutdown; this process delivers nothing more: keep what start() returns"
            ),
            Signal::WorkersDied { instance, error } => tracing::error!(
                target: "keylane", %instance, error, "[ALERT] the workers have ended; this process delivers nothing more"
            ),
            Signal::SignalsDropped { signals } => tracing::warn!(
                target: "keylane", signals, "an observer blocks or is too slow; signals were dropped for it"
            ),
            Signal::ShutdownForced { records } => {
                tracing::warn!(target: "keylane", records, "shutdown timeout: cancelled what was in flight");
            }
            Signal::StoreFailed { call, error } => match self.outage().failed(Clock::Boot.now()) {
                Some(Line::Begins) => tracing::warn!(
                    target: "keylane", call, error, "database calls fail; retrying (logged once a minute)"
                ),
                Some(Line::GoesOn { lasted, failures }) => tracing::warn!(
                    target: "keylane", call, error, ?lasted, failures, "database calls still fail; retrying"
                ),
                Some(Line::Ends { .. }) | None => tracing::trace!(target: "keylane", ?signal),
            },
            Signal::BeatAnswered => match self.outage().answered() {
                Some(Line::Ends { lasted, failures }) => {
                    tracing::warn!(target: "keylane", ?lasted, failures, "database calls succeed again");
                }
                _ => tracing::trace!(target: "keylane", ?signal),
            },
            Signal::Fetched { .. }
            | Signal::RetryScheduled { .. }
            | Signal::TargetUnavailable { .. }
            | Signal::Settled { .. } => {
                tracing::trace!(target: "keylane", ?signal);
            }
            _ => super::routine::log(signal),
        }
    }
}

/// Writes the signals about takeovers. Returns whether the signal was one of them.
fn takeover(signal: &Signal) -> bool {
    match signal {
        Signal::PeerEvicted { instance, silent_for } => {
            let silent_for = silent_for.map(tracing::field::debug);
            tracing::warn!(target: "keylane", %instance, silent_for, "declared a peer dead");
        }
        Signal::Ejected { instance, trouble, rejoins_in } => tracing::warn!(
            target: "keylane", alarm = AlarmKind::Ejected.as_str(), %instance, cause = trouble.cause.as_str(),
            handler = trouble.handler.as_deref(), error = trouble.last_error, ?rejoins_in,
            "this worker cannot deliver, and leaves its partitions to its peers: {}", trouble.summary()
        ),
        Signal::SessionLockHeld => tracing::info!(target: "keylane", "early takeover active"),
        Signal::SessionLockUnavailable { error } => {
            tracing::info!(target: "keylane", error, "no session lock; takeovers wait for the stale timeout");
        }
        _ => return false,
    }
    true
}

/// Writes the signals about handlers that deliver nothing. Returns whether the signal was one of them.
fn stall(signal: &Signal) -> bool {
    match signal {
        Signal::HandlerStalled { stall } => {
            let alarm = AlarmKind::of(stall.cause);
            tracing::error!(
                target: "keylane", alarm = alarm.as_str(), handler = %stall.handler, cause = stall.cause.as_str(),
                since = stall.since_text(), error = stall.last_error, "[ALERT] {}", stall.summary()
            );
        }
        Signal::StallEnded { handler } => {
            tracing::info!(target: "keylane", %handler, "handler no longer stalled")
        }
        // Each stalled handler and each ejection has its own line, which says more.
        Signal::AlarmRaised { alarm } if alarm.kind.has_stalls() || alarm.kind == AlarmKind::Ejected => {
            tracing::debug!(target: "keylane", alarm = alarm.kind.as_str(), "{alarm}");
        }
        Signal::PausesChanged { handlers } if !handlers.is_empty() => {
            let paused = super::routine::list(handlers);
            tracing::warn!(target: "keylane", signal = "PausesChanged", paused, "handlers are paused; their records wait");
        }
        _ => return false,
    }
    true
}

/// Writes the signals that call for action by a person. Returns whether the signal was one of them.
fn alarm(signal: &Signal) -> bool {
    match signal {
        Signal::RecordFailed { record, event_id, trace_id, lane, attempts, error, blocked } => {
            tracing::error!(
                target: "keylane", record, %event_id, trace_id, partition = %lane.partition,
                handler = %lane.handler, attempts, error, blocked, "[ALERT] record failed permanently"
            )
        }
        Signal::RetriesExhausted { record, event_id, trace_id, lane, attempts, error } => tracing::error!(
            target: "keylane", record, %event_id, trace_id, partition = %lane.partition, handler = %lane.handler, attempts, error,
            "[ALERT] record has used up its retries, and is retried slowly; {LIST_RETRYING}"
        ),
        Signal::TickFailed { schedule, error } => tracing::error!(
            target: "keylane", schedule, error, "[ALERT] the tick of a periodic event cannot be scheduled; retrying"
        ),
        Signal::TargetAway { handler, lasted, records } => tracing::error!(
            target: "keylane", %handler, ?lasted, records,
            "[ALERT] the handler's target has been unavailable for too long; its records wait, no attempt counted"
        ),
        Signal::Unroutable { record, lane, record_type } => tracing::error!(
            target: "keylane", record, partition = %lane.partition, handler = %lane.handler, record_type,
            "[ALERT] no handler for this record in this version; its key waits"
        ),
        Signal::Undecodable { record, lane, record_type, error } => tracing::error!(
            target: "keylane", record, partition = %lane.partition, handler = %lane.handler, record_type, error,
            "[ALERT] this version cannot decode or handle this record; its key waits"
        ),
        Signal::AlarmRaised { alarm } => {
            tracing::error!(target: "keylane", alarm = alarm.kind.as_str(), "[ALERT] {alarm}")
        }
        Signal::AlarmCleared { kind } => {
            tracing::info!(target: "keylane", alarm = kind.as_str(), "alarm cleared")
        }
        Signal::Misconfigured { problem } => tracing::error!(
            target: "keylane", problem, "[ALERT] a database setting breaks a guarantee"
        ),
        Signal::HandlersMissing { handlers } => tracing::warn!(
            target: "keylane", handlers = super::routine::list(handlers),
            "this process lacks published handlers, so their records wait; unless a rollout is in progress, give \
             each service its own outbox (table_prefix), or run `keylane doctor` if a handler was removed"
        ),
        Signal::Quarantined { record, partition, belongs } => tracing::error!(
            target: "keylane", record, %partition, %belongs, "[ALERT] record was in the wrong partition"
        ),
        _ => return false,
    }
    true
}

/// The log of one outbox among several.
struct NamedLog(tracing::Span, LogObserver);

impl Observer for NamedLog {
    fn on(&self, signal: &Signal) {
        self.0.in_scope(|| self.1.on(signal));
    }
}

impl LogObserver {
    /// The log of an outbox with this `monitoring.name`.
    pub(crate) fn named(name: Option<&str>) -> impl Observer + use<> {
        // At the highest level, so that no filter passes a line without its span.
        let span =
            name.map(|outbox| tracing::error_span!(target: "keylane", parent: None, "workers", outbox));
        NamedLog(span.unwrap_or_else(tracing::Span::none), Self::default())
    }

    fn outage(&self) -> MutexGuard<'_, Outage> {
        self.database.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes a vain wait for the service's pool, which is no outage of the database. Returns whether the signal was one.
    fn pool(&self, signal: &Signal) -> bool {
        let Signal::StoreFailed { call: POOL_CALL, error } = signal else { return false };
        if self.pool.lock().unwrap_or_else(PoisonError::into_inner).failed(Clock::Boot.now()).is_some() {
            tracing::warn!(
                target: "keylane", error, "no connection of the service's pool is free; retrying (logged once a minute)"
            );
        }
        true
    }

    /// Writes the signals about failed attempts and targets of handlers. Returns whether the signal was one of them.
    fn target(&self, signal: &Signal) -> bool {
        match signal {
            Signal::AttemptFailed { record, lane, attempts: None, delay, error, .. } => {
                match self.unavailable(&lane.handler) {
                    Some(Line::Begins) => tracing::warn!(
                        target: "keylane", record, partition = %lane.partition, handler = %lane.handler, ?delay, error,
                        "the handler's target is unavailable; retrying, no attempt counted (logged once a minute)"
                    ),
                    Some(Line::GoesOn { lasted, failures }) => tracing::warn!(
                        target: "keylane", handler = %lane.handler, ?lasted, failures, error,
                        "the handler's target is still unavailable; retrying, no attempt counted"
                    ),
                    Some(Line::Ends { .. }) | None => tracing::trace!(target: "keylane", ?signal),
                }
            }
            Signal::AttemptFailed { record, event_id, trace_id, lane, attempts, delay, error } => {
                tracing::info!(
                    target: "keylane", record, partition = %lane.partition, handler = %lane.handler, attempts, ?delay,
                    %event_id, trace_id, error, "record failed; retrying"
                );
            }
            Signal::CircuitOpened { handler, error } => tracing::error!(
                target: "keylane", %handler, error,
                "[ALERT] circuit opened: the handler fails for many keys; its records wait, no attempt counted"
            ),
            Signal::CircuitClosed { handler, lasted } => {
                tracing::warn!(target: "keylane", %handler, ?lasted, "circuit closed");
            }
            Signal::TargetBack { handler, lasted } => tracing::warn!(
                target: "keylane", %handler, ?lasted, "no records are waiting for the handler's target now"
            ),
            _ => return false,
        }
        true
    }

    /// A record waits for the target of this handler. Returns the line to write.
    fn unavailable(&self, handler: &Name) -> Option<Line> {
        let mut targets = self.targets.lock().unwrap_or_else(PoisonError::into_inner);
        targets.entry(handler.clone()).or_default().failed(Clock::Boot.now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An outage of a target makes a signal for each try of each key.
    #[test]
    fn a_target_that_is_unavailable_has_a_line_for_each_handler_and_not_for_each_record() {
        let log = LogObserver::default();
        let [relay, hooks] = ["relay", "hooks"].map(Name::from);
        assert_eq!(log.unavailable(&relay), Some(Line::Begins));
        assert_eq!(log.unavailable(&hooks), Some(Line::Begins));
        assert!((0..1000).all(|_| log.unavailable(&relay).is_none()));
    }
}
