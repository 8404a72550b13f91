//! The health of workers as plain values: for a readiness page, an alarm or an operator.

use std::{fmt, sync::Arc, time::Duration};

use serde::{Serialize, Serializer};

use crate::{
    model::name::Name,
    partition::PartitionSet,
    state::{context::InstanceContext, ejection::last::Ejection},
    telemetry::{Alarm, Stall, Trouble, TroubleCause, stalls::one_per_handler},
};

/// The shortest time that a failure must last to count as a reason.
const LEAST: Duration = Duration::from_secs(1);
/// The same time in poll intervals, if that is longer.
const POLLS: u32 = 3;

/// The health of the workers at one moment, known without a query.
///
/// Serializes as `{"live":true,"ready":false,"state":"degraded","reasons":[{"reason":"not_joined"}]}`, with
/// durations as text such as `"1s 500ms"`. An error's text can hold a secret, so neither that form nor the `Display` of the state
/// has one. Read `last_error` of a [`Stall`] or [`Trouble`], or run `keylane status`.
///
/// ```
/// # use keylane::Running;
/// /// A liveness route, in any web framework. A process that is not `ready` can still serve requests.
/// fn liveness(running: &Running) -> (u16, String) {
///     let health = running.health();
///     (if health.live { 200 } else { 503 }, health.state.to_string())
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Health {
    /// Whether the workers are alive. If false, only a new start brings them back. Outages do not make it
    /// false.
    pub live: bool,
    /// Whether the workers deliver the records of their partitions: they have joined, their lease holds, and
    /// they are not stopping. It stays true during an [ejection](Degradation::Ejected), because the process can still
    /// serve requests.
    pub ready: bool,
    /// The reasons for degraded work, if any.
    #[serde(flatten)]
    pub state: HealthState,
}

/// Healthy, or degraded with reasons.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
#[serde(tag = "state", content = "reasons", rename_all = "snake_case")]
pub enum HealthState {
    /// There is no reason.
    Healthy,
    /// All reasons, at least one.
    Degraded(Vec<Degradation>),
}

/// A reason for degraded work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
#[serde(tag = "reason", rename_all = "snake_case")]
pub enum Degradation {
    /// The workers have ended, or are about to: [`Running::finished`](crate::Running::finished) returns the
    /// reason.
    Stopping,
    /// This process has not joined the cluster: it joins, or joins again after an eviction.
    NotJoined,
    /// Heartbeats get no reply in time: no call of a handler begins until one does.
    LeaseLapsed {
        /// The time since the end of the lease.
        #[serde(with = "humantime_serde")]
        lapsed_for: Duration,
    },
    /// Fetches fail: no new records are found.
    FetchesFail {
        /// The time since the first failed fetch.
        #[serde(with = "humantime_serde")]
        failing_for: Duration,
    },
    /// A write of outcomes takes long.
    SettleWaits {
        /// The time since the write began.
        #[serde(with = "humantime_serde")]
        waiting_for: Duration,
    },
    /// No live instance owns these partitions.
    PartitionsUnowned {
        /// The partitions.
        #[serde(serialize_with = "as_numbers")]
        partitions: PartitionSet,
    },
    /// The target of a handler is away, and records have waited for it longer than
    /// [`RetryPolicy::unavailable_alarm`](crate::RetryPolicy).
    TargetAway {
        /// The id of the handler.
        handler: Name,
        /// The longest wait of a record, as this process has seen it.
        #[serde(with = "humantime_serde")]
        waiting_for: Duration,
    },
    /// Notifications are enabled, but this process cannot listen: it finds the commits of other processes by
    /// polls only.
    NotificationsAbsent,
    /// The database keeps refusing outcomes, so their keys are blocked.
    OutcomesRefused {
        /// The time since the first refusal.
        #[serde(with = "humantime_serde")]
        refused_for: Duration,
    },
    /// Records have been unroutable or undecodable for longer than
    /// [`RetryPolicy::unavailable_alarm`](crate::RetryPolicy), on any instance.
    Unroutable {
        /// The id of their handler.
        handler: Name,
        /// The longest wait, as of the last check.
        #[serde(with = "humantime_serde")]
        waiting_for: Duration,
    },
    /// A setting of the database breaks a guarantee.
    Misconfigured {
        /// The problem, and the statement that corrects it.
        problem: String,
    },
    /// The backlog exceeds a threshold of [`MonitoringConfig`](crate::MonitoringConfig), as of the last sample.
    Alarm(Alarm),
    /// The records of a handler are not getting through.
    #[serde(serialize_with = "without_error")]
    Stalled(Stall),
    /// An operator has paused a handler. This is deliberate, and raises no alarm.
    Paused {
        /// The id of the handler.
        handler: Name,
    },
    /// Transactional handlers cannot begin their transactions, as when the service's pool is exhausted.
    #[serde(serialize_with = "without_error")]
    TransactionsFail(Trouble),
    /// This process has [ejected itself](field@crate::ClusterConfig::auto_eject) for this reason, and has not delivered
    /// since.
    #[serde(serialize_with = "without_error")]
    Ejected(Trouble),
    /// Another transaction has locked rows for longer than `database.call_timeout`, so their keys are blocked.
    #[serde(serialize_with = "without_error")]
    RowsLocked(Trouble),
}

/// Health routes are often public, and an error can quote a URL with an API key.
fn without_error<S: Serializer>(reason: &impl Serialize, to: S) -> Result<S::Ok, S::Error> {
    let mut fields = serde_json::to_value(reason).map_err(serde::ser::Error::custom)?;
    if let Some(fields) = fields.as_object_mut() {
        fields.remove("last_error");
    }
    fields.serialize(to)
}

fn as_numbers<S: Serializer>(partitions: &PartitionSet, to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(partitions.iter().map(|partition| partition.index()))
}

/// Reads the health of workers without owning them, from [`Running::health_handle`](crate::Running::health_handle).
/// It is cheap to clone, does not keep the workers running, and stays usable after they have stopped.
#[derive(Clone)]
pub struct HealthHandle(pub(crate) Arc<dyn Fn() -> Health + Send + Sync>);

impl HealthHandle {
    /// The current health, without a query.
    pub fn health(&self) -> Health {
        (self.0)()
    }
}

impl fmt::Debug for HealthHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("HealthHandle").field(&self.health()).finish()
    }
}

impl Health {
    /// The health of workers. `session` is `None` while they are not in the cluster.
    pub(crate) fn of(
        (live, stopping): (bool, bool),
        session: Option<&InstanceContext>,
        ejection: Option<&Ejection>,
        poll_interval: Duration,
    ) -> Self {
        let mut reasons = Vec::new();
        if stopping {
            reasons.push(Degradation::Stopping);
        }
        reasons.extend(ejection.map(|ejection| Degradation::Ejected(ejection.trouble())));
        let holds = session.is_some_and(|session| session.ownership().is_beating());
        match session {
            None if stopping || ejection.is_some() => {}
            None => reasons.push(Degradation::NotJoined),
            Some(session) => reasons.extend(amiss(session, holds, (poll_interval * POLLS).max(LEAST))),
        }
        let state = match reasons.is_empty() {
            true => HealthState::Healthy,
            false => HealthState::Degraded(reasons),
        };
        Self { live, ready: live && !stopping && (holds || ejection.is_some()), state }
    }
}

/// The reasons in a session. Failures that have lasted no longer than the limit are left out.
fn amiss(session: &InstanceContext, lease_holds: bool, limit: Duration) -> impl Iterator<Item = Degradation> {
    let status = session.status();
    let long = |lasted: &Duration| *lasted > limit;
    let lapsed =
        (!lease_holds).then(|| Degradation::LeaseLapsed { lapsed_for: session.ownership().lapsed_for() });
    let now = session.clock().now();
    let troubles = Vec::from_iter(session.current_troubles(now).iter().map(|trouble| trouble.at(now)));
    let trouble = |cause| troubles.iter().find(|trouble| trouble.cause == cause && long(&trouble.lasted));
    let waiting = status.settles_for().filter(long);
    let unowned = Some(status.unowned()).filter(|partitions| !partitions.is_empty());
    let absent = status.listen_state().is_absent().then_some(Degradation::NotificationsAbsent);
    let away = session.outages().away(now);
    let away =
        away.into_iter().map(|(handler, waiting_for)| Degradation::TargetAway { handler, waiting_for });
    let reasons = [
        lapsed,
        trouble(TroubleCause::Fetches)
            .map(|trouble| Degradation::FetchesFail { failing_for: trouble.lasted }),
        trouble(TroubleCause::Transactions).cloned().map(Degradation::TransactionsFail),
        waiting.map(|waiting_for| Degradation::SettleWaits { waiting_for }),
        unowned.map(|partitions| Degradation::PartitionsUnowned { partitions }),
        absent,
        session.row_locks().trouble(now).map(Degradation::RowsLocked),
        status.refused_for().filter(long).map(|refused_for| Degradation::OutcomesRefused { refused_for }),
    ];
    let unroutable = status.unroutable().into_iter();
    let unroutable =
        unroutable.map(|(handler, waiting_for)| Degradation::Unroutable { handler, waiting_for });
    let settings = status.misconfigured().into_iter().map(|problem| Degradation::Misconfigured { problem });
    reasons
        .into_iter()
        .flatten()
        .chain(away)
        .chain(unroutable)
        .chain(settings)
        .chain(status.alarms().into_iter().map(Degradation::Alarm))
        .chain(undelivering(session))
}

/// The stalled and the paused handlers. An outage shows without waiting for the next sample.
fn undelivering(session: &InstanceContext) -> impl Iterator<Item = Degradation> + use<> {
    let (status, paused) = (session.status(), session.pauses().paused());
    let sampled = status.stalls().into_iter().filter(|stall| !stall.cause.is_outage());
    let stalls = sampled.chain(
        session.outage_stalls(session.clock().now()).into_iter().filter(|of| !paused.contains(&of.handler)),
    );
    let stalls = one_per_handler(stalls);
    let paused = paused.into_iter().map(|handler| Degradation::Paused { handler });
    stalls.into_iter().map(Degradation::Stalled).chain(paused)
}

impl fmt::Display for HealthState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Degraded(reasons) = self else { return f.write_str("healthy") };
        f.write_str("degraded")?;
        for (at, reason) in reasons.iter().enumerate() {
            write!(f, "{} {reason}", if at == 0 { ":" } else { ";" })?;
        }
        Ok(())
    }
}

impl fmt::Display for Degradation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stopping => f.write_str("the workers have ended or are about to"),
            Self::NotJoined => f.write_str("this process has not joined the cluster"),
            Self::LeaseLapsed { lapsed_for } => {
                write!(f, "the lease expired {lapsed_for:.1?} ago: heartbeats get no response")
            }
            Self::FetchesFail { failing_for } => write!(f, "fetches have failed for {failing_for:.1?}"),
            Self::SettleWaits { waiting_for } => {
                write!(f, "outcomes have waited {waiting_for:.1?} to be written")
            }
            Self::PartitionsUnowned { partitions } => {
                write!(f, "no instance owns the partitions {partitions}")
            }
            Self::TargetAway { handler, waiting_for } => {
                write!(f, "records of the handler {handler} have waited {waiting_for:.1?} for its target")
            }
            Self::RowsLocked(trouble) | Self::TransactionsFail(trouble) => f.write_str(&trouble.summary()),
            Self::OutcomesRefused { refused_for } => {
                write!(f, "the database has refused outcomes for {refused_for:.1?}")
            }
            Self::Unroutable { handler, waiting_for } => {
                let handler = handler.escape_debug();
                write!(f, "records of the handler {handler} have been unroutable for {waiting_for:.1?}")
            }
            Self::Alarm(alarm) => alarm.fmt(f),
            Self::Stalled(stall) => f.write_str(&stall.summary()),
            Self::Ejected(trouble) => {
                write!(f, "this process has ejected itself, because {}", trouble.summary())
            }
            Self::Paused { handler } => write!(f, "the handler {handler} is paused"),
            Self::Misconfigured { problem } => f.write_str(problem),
            Self::NotificationsAbsent => f.write_str("commits of other processes are found by polls alone"),
        }
    }
}
