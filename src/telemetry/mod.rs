//! Signals: all events of the workers, each with one name. Logs, metrics, tests and pages observe the same
//! signals.
//!
//! A payload never appears in a signal. A key appears only in a lane, which the log writes without the key.
//! The text of a handler's error comes from the handler.

use std::time::Duration;

use uuid::Uuid;

pub(crate) mod alarms;
pub(crate) mod backlog;
#[cfg_attr(not(feature = "metrics"), path = "no_export.rs")]
pub(crate) mod export;
#[cfg(feature = "metrics")]
mod help;
pub(crate) mod label;
mod log;
pub(crate) mod meter;
mod observers;
#[cfg_attr(not(feature = "otel"), path = "no_otel.rs")]
pub(crate) mod otel;
mod outage;
pub(crate) mod report;
mod routine;
pub(crate) mod stalls;
pub(crate) mod trace;
mod trouble;

pub use alarms::{Alarm, AlarmKind, MonitoringConfig};
#[cfg(feature = "metrics")]
pub use export::BUCKETS;
#[doc(hidden)]
pub use label::share_default_label;
pub use log::LogObserver;
pub(crate) use observers::Observers;
#[cfg(feature = "otel")]
pub use otel::set_parent;
pub use stalls::{Stall, StallCause};
pub use trouble::{Trouble, TroubleCause};

use crate::{
    model::{
        instance::InstanceId,
        name::Name,
        record::{Lane, RecordId},
    },
    partition::{Partition, PartitionSet},
};

/// The name of the call that has found the service's pool exhausted.
pub(crate) const POOL_CALL: &str = "acquire";

/// An event of the workers.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Signal {
    /// This process has joined the cluster.
    Joined {
        /// The id of this process.
        instance: InstanceId,
    },
    /// This process was evicted by another. It joins again with a new id.
    Evicted {
        /// The old id of this process.
        instance: InstanceId,
    },
    /// This process has left the cluster.
    Left {
        /// The id of this process.
        instance: InstanceId,
    },
    /// The last heartbeats got no reply in time: no call of a handler begins until one does. Calls in flight are
    /// cancelled, or suspended if only the short lease of early takeover has lapsed.
    LeaseLapsed,
    /// This instance owns further partitions.
    PartitionsGranted {
        /// The new partitions.
        partitions: PartitionSet,
    },
    /// This instance has released partitions.
    PartitionsReleased {
        /// The released partitions.
        partitions: PartitionSet,
    },
    /// The database no longer names this instance as the owner of these partitions: an operator has moved them,
    /// or a restore or a failover has lost the claims. This instance joins again with a new id.
    ClaimsLost {
        /// The lost partitions.
        partitions: PartitionSet,
    },
    /// The server that answers is not the one on which this instance has joined, or the server has crashed:
    /// the last commits may be lost. The instance drops its state and joins again with a new id.
    ServerChanged {
        /// The old id of this process.
        instance: InstanceId,
    },
    /// This instance has declared another instance dead.
    PeerEvicted {
        /// The id of the evicted instance.
        instance: InstanceId,
        /// The time for which its beat did not move, or its session lock was free. `None` if it beats, but did not
        /// release its partitions.
        silent_for: Option<Duration>,
    },
    /// This observer was interrupted: its windows start again, and no instance is suspected.
    ObservationInterrupted,
    /// A fetch has brought records.
    Fetched {
        /// The number of records.
        records: usize,
    },
    /// The steps of a claim differ: rows were changed although the claim had locked them.
    ClaimsDiffer {
        /// The number of records that the first step has found.
        selected: usize,
        /// The number of records that were claimed.
        claimed: usize,
    },
    /// Claims have outlived their leases: the records have newer owners, and outcomes of this instance about
    /// them were not written.
    ClaimsOutlived {
        /// The number of records.
        records: usize,
    },
    /// Outcomes are committed. With `database.async_settle`, a crash of the database can still lose them.
    Settled {
        /// The number of records.
        records: usize,
    },
    /// An attempt of a record has failed, and the record will be tried again.
    RetryScheduled {
        /// The id of the record.
        record: RecordId,
        /// The lane of the record.
        lane: Lane,
        /// The failed attempts so far.
        attempts: u32,
        /// The time until the next attempt.
        delay: Duration,
    },
    /// A handler or its circuit breaker takes the target for unavailable: the record is tried again, and no attempt
    /// counts.
    TargetUnavailable {
        /// The id of the record.
        record: RecordId,
        /// The lane of the record.
        lane: Lane,
        /// The time until the next try.
        delay: Duration,
    },
    /// Records of a handler have waited for its target for the alarm's time
    /// ([`RetryPolicy::unavailable_alarm`](crate::RetryPolicy)). While they wait, the signal comes again each
    /// time that long.
    TargetAway {
        /// The id of the handler.
        handler: Name,
        /// The longest wait of a record, as this process has seen it.
        lasted: Duration,
        /// The records that wait here.
        records: usize,
    },
    /// No record of this handler waits for its target any more on this worker.
    TargetBack {
        /// The id of the handler.
        handler: Name,
        /// The time since the first wait.
        lasted: Duration,
    },
    /// Calls for many keys have failed and none has succeeded, so the handler's
    /// [circuit breaker](crate::CircuitBreaker) has stopped them. It is sent once the failures outlast the delay that their
    /// errors announced.
    CircuitOpened {
        /// The id of the handler.
        handler: Name,
        /// The error of the last call.
        error: String,
    },
    /// The handler is called again: a call has succeeded, or no record is left to try. A circuit also closes
    /// when its worker stops or leaves the cluster.
    CircuitClosed {
        /// The id of the handler.
        handler: Name,
        /// The time since the circuit opened.
        lasted: Duration,
    },
    /// The fallback handler of a record is about to be called.
    FallbackTaken {
        /// The id of the record.
        record: RecordId,
        /// The lane of the record.
        lane: Lane,
    },
    /// A record has failed permanently.
    RecordFailed {
        /// The id of the record.
        record: RecordId,
        /// The identity of its event.
        event_id: Uuid,
        /// The trace id, if the event was scheduled with one.
        trace_id: Option<String>,
        /// The lane of the record, which names the handler.
        lane: Lane,
        /// The failed attempts.
        attempts: u32,
        /// The last error and its causes in one line of at most 1,000 bytes, as it is stored.
        error: String,
        /// Whether the record stops its lane now.
        blocked: bool,
    },
    /// Earlier owners of these partitions have crashed, or a tracked call there has not outlived its process:
    /// calls are tracked, and suspected records run one at a time.
    CrashesSuspected {
        /// The partitions.
        partitions: PartitionSet,
    },
    /// This build has no handler for a record: the lane waits for an instance that has one.
    Unroutable {
        /// The id of the record.
        record: RecordId,
        /// The lane of the record.
        lane: Lane,
        /// The type of the record.
        record_type: String,
    },
    /// This build cannot decode the payload of a record, or its handler has misused [`sends_at`](crate::Delivery::sends_at): the
    /// lane waits for another build.
    Undecodable {
        /// The id of the record.
        record: RecordId,
        /// The lane of the record.
        lane: Lane,
        /// The type of the record.
        record_type: String,
        /// The decode error. It names positions and the event's fields, never the payload's content.
        error: String,
    },
    /// A record was in a partition that is not its key's: it is set aside as failed.
    Quarantined {
        /// The id of the record.
        record: RecordId,
        /// The stored partition.
        partition: Partition,
        /// The partition of the key.
        belongs: Partition,
    },
    /// Events are scheduled for handlers that this process lacks. Their records wait in the partitions it owns.
    HandlersMissing {
        /// The ids of the handlers.
        handlers: Vec<Name>,
    },
    /// A setting of the database was changed and breaks a guarantee. Delivery continues.
    Misconfigured {
        /// The problem, and the statement that corrects it.
        problem: String,
    },
    /// A database call has failed and is tried again.
    StoreFailed {
        /// The name of the call. It is `acquire` if the service's pool had no free connection.
        call: &'static str,
        /// The error and its cause in one line.
        error: String,
    },
    /// On this address, notifications cannot be sent or do not arrive: this process relies on polls.
    NotificationsAbsent {
        /// The cause, and what to do.
        error: String,
    },
    /// A heartbeat got a reply: the database works.
    BeatAnswered,
    /// A settle whose reply was lost was resolved.
    LostReplyResolved {
        /// Whether the settle had been written.
        applied: bool,
    },
    /// The value that `start` returned was dropped without a shutdown: this process delivers nothing more,
    /// and the other instances take over as after a crash.
    WorkersDropped {
        /// The id of this process.
        instance: InstanceId,
    },
    /// The workers have ended without a request: this process delivers nothing more, and the other instances
    /// take over as after a crash.
    WorkersDied {
        /// The id of this process.
        instance: InstanceId,
        /// The cause.
        error: String,
    },
    /// Another observer blocks or is too slow: its limit of waiting signals is reached. The signal comes at the
    /// first dropped signal, and whenever the number has doubled.
    SignalsDropped {
        /// The number of signals that were dropped for the other observer.
        signals: u64,
    },
    /// Handlers have not ended within the shutdown timeout and were cancelled.
    ShutdownForced {
        /// The number of records still in flight.
        records: usize,
    },
    /// The cause of the [`RetryScheduled`](Self::RetryScheduled) or [`TargetUnavailable`](Self::TargetUnavailable)
    /// that follows.
    #[non_exhaustive]
    AttemptFailed {
        /// The id of the record.
        record: RecordId,
        /// The identity of its event.
        event_id: Uuid,
        /// The trace id, if the event has one.
        trace_id: Option<String>,
        /// The lane of the record.
        lane: Lane,
        /// The failed attempts so far. `None` if the target is unavailable, which does not count.
        attempts: Option<u32>,
        /// The time until the next attempt.
        delay: Duration,
        /// The error and its causes in one line of at most 1,000 bytes.
        error: String,
    },
    /// The backlog has exceeded a threshold.
    AlarmRaised {
        /// The threshold and the sampled value.
        alarm: Alarm,
    },
    /// The backlog is within a threshold again, or this worker has stopped or left the cluster.
    AlarmCleared {
        /// The threshold.
        kind: AlarmKind,
    },
    /// The records of a handler are not getting through. The signal comes again if the cause changes.
    HandlerStalled {
        /// The handler, the start and the last error.
        stall: Stall,
    },
    /// A handler is no longer stalled or was paused, or this worker has stopped or left the cluster.
    StallEnded {
        /// The id of the handler.
        handler: Name,
    },
    /// This worker has learned of a pause or of its end.
    PausesChanged {
        /// All handlers that are paused now.
        handlers: Vec<Name>,
    },
    /// This instance holds a session lock, so its peers can take over within seconds if it crashes.
    SessionLockHeld,
    /// This instance has no usable session lock. Until it has one again, takeovers wait for the stale timeout.
    SessionLockUnavailable {
        /// The cause.
        error: String,
    },
    /// This process cannot deliver although its peers can, so it
    /// [hands its partitions over](field@crate::ClusterConfig::auto_eject). It joins again later, with a new id.
    #[non_exhaustive]
    Ejected {
        /// The id of this process.
        instance: InstanceId,
        /// What keeps failing.
        trouble: Trouble,
        /// The time from its departure until it tries to join again.
        rejoins_in: Duration,
    },
    /// A record has used up the default retries. It is retried slowly until
    /// [`RetryPolicy::max_unavailable`](field@crate::RetryPolicy::max_unavailable), and then fails. The signal comes once.
    #[non_exhaustive]
    RetriesExhausted {
        /// The id of the record.
        record: RecordId,
        /// The identity of its event.
        event_id: Uuid,
        /// The trace id, if the event has one.
        trace_id: Option<String>,
        /// The lane of the record.
        lane: Lane,
        /// The failed attempts so far.
        attempts: u32,
        /// The last error and its causes in one line of at most 1,000 bytes.
        error: String,
    },
    /// The event of a periodic tick could not be built or was refused. The workers keep trying, and the signal comes again
    /// only after a success.
    #[non_exhaustive]
    TickFailed {
        /// The name of the periodic event.
        schedule: String,
        /// The panic or the error.
        error: String,
    },
}

/// Observes signals. While the workers run, each observer is called from a thread of its own, within their
/// runtime, for one signal after another: a signal arrives a moment after its cause. A panic is caught and logged.
///
/// An observer that blocks its thread holds up only itself. Up to 16,384 signals wait for it, and further ones are
/// dropped for it ([`Signal::SignalsDropped`]). [`Signal::Joined`] comes before the first call of a handler, and
/// [`Running::shutdown`](crate::Running::shutdown) and a drop of [`Running`](crate::Running) wait for the last signal,
/// unless an observer takes longer than 5 s.
///
/// The memory store on a runtime of one thread, whose time can be paused in tests, calls observers from the tasks of
/// the workers.
///
/// ```
/// use std::sync::atomic::{AtomicU64, Ordering};
///
/// use keylane::{Observer, Signal};
///
/// #[derive(Default)]
/// struct Delivered(AtomicU64);
///
/// impl Observer for Delivered {
///     fn on(&self, signal: &Signal) {
///         if let Signal::Settled { records } = signal {
///             self.0.fetch_add(*records as u64, Ordering::Relaxed);
///         }
///     }
/// }
/// ```
pub trait Observer: Send + Sync + 'static {
    /// Called once per signal.
    fn on(&self, signal: &Signal);

    /// Tells the label under which the workers that are starting export their metrics.
    #[doc(hidden)]
    fn relabel(&self, _label: &str) {}
}
