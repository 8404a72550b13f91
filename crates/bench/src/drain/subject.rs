//! The subjects that drain, and the options of the command line.

use std::{fmt, num::NonZeroUsize, time::Duration};

use clap::{Args, ValueEnum};
use keylane::DeliveryConfig;

use super::{
    engine::Engine,
    options::{Load, Show, Tuning, round_trip, seconds},
    workload::Workload,
};

/// Records that the slowest references are given.
const FEW: usize = 4_000;
/// Records that the loop is given beside the other references, behind a proxy.
const FEW_AT_A_DISTANCE: usize = 50_000;

/// Options of `bench drain`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Records of the backlog; without it 200000, 20000 for transactional handlers, 50000 for their batches.
    #[arg(long)]
    pub(super) records: Option<NonZeroUsize>,
    /// The number of handlers. Each event is a record per handler, and the number of records stays the same. Not
    /// for transactional forms.
    #[arg(long, default_value = "1")]
    pub(super) handlers: NonZeroUsize,
    /// Of the references, only the hand-written loop.
    #[arg(long)]
    pub(super) loop_only: bool,
    /// Instead of the references: three grouped handlers, whose event types alternate per key, against one handler.
    #[arg(long, conflicts_with_all = ["handlers", "handler_form", "loop_only", "after_crashes"])]
    grouped: bool,
    /// Instead of the references: partitions whose last two owners crashed, against partitions without crashes.
    #[arg(long, conflicts_with = "loop_only")]
    after_crashes: bool,
    /// Instead of the references: the handler's target is down for this many seconds, with and without a circuit
    /// breaker, against an undisturbed drain. Several handlers form a group, of which the first is down.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    #[arg(conflicts_with_all = ["handler_form", "loop_only", "grouped", "after_crashes", "plot"])]
    pub(super) outage: Option<Duration>,
    /// Instead of a drain: the latency of a healthy handler beside this many stopped keys, against none.
    #[arg(long, value_name = "KEYS")]
    #[arg(conflicts_with_all = ["handlers", "handler_form", "loop_only", "grouped", "after_crashes", "outage", "plot"])]
    pub(super) stopped: Option<NonZeroUsize>,
    /// Instead of the references: these workloads, against the plain drain.
    #[arg(long, value_enum, value_delimiter = ',')]
    #[arg(conflicts_with_all = ["handlers", "handler_form", "loop_only", "grouped", "after_crashes", "outage", "stopped"])]
    workload: Vec<Workload>,
    /// Adds this round-trip time, in milliseconds, between the database and whatever delivers. Not for SQLite.
    #[arg(long, value_name = "MS", value_parser = round_trip)]
    pub(super) rtt: Option<Duration>,
    #[command(flatten)]
    pub(super) load: Load,
    #[command(flatten)]
    pub(super) tuning: Tuning,
    /// What the library calls.
    #[arg(long, value_enum, default_value_t = Form::Single)]
    pub(super) handler_form: Form,
    #[command(flatten)]
    pub(in super::super) show: Show,
}

/// The form of the library's handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Form {
    /// One event per call.
    Single,
    /// Up to 500 events of any keys per call.
    Batch,
    /// One event per call, with the transaction of its completion. The handler updates a row in it.
    Transactional,
    /// The same, with up to 100 calls in one transaction.
    SharedTransaction,
    /// Up to 500 events of any keys per call, with the transaction of their completions. The handler updates one row
    /// per event in it.
    TransactionalBatch,
}

impl Form {
    pub(super) fn transactional(self) -> bool {
        matches!(self, Self::Transactional | Self::SharedTransaction | Self::TransactionalBatch)
    }
}

/// A subject that drains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Library,
    /// The library with a group of three handlers.
    Grouped,
    /// The library after two evictions.
    AfterCrashes,
    /// After an outage in which the handler returned ordinary errors to a circuit breaker.
    BreakerOn,
    /// After an outage in which the handler returned `unavailable`.
    BreakerOff,
    BesideStopped,
    With(Workload),
    Loop,
    Best,
    /// On this many connections.
    Naive(usize),
}

impl Options {
    /// The variants of the library that are compared with the plain one, if any.
    pub(super) fn variants(&self) -> Vec<Subject> {
        let variants = [
            (self.grouped, Subject::Grouped),
            (self.after_crashes, Subject::AfterCrashes),
            (self.outage.is_some(), Subject::BreakerOn),
            (self.outage.is_some(), Subject::BreakerOff),
            (self.stopped.is_some(), Subject::BesideStopped),
        ];
        let chosen = variants.into_iter().filter_map(|(is_chosen, variant)| is_chosen.then_some(variant));
        chosen.chain(self.workload.iter().copied().map(Subject::With)).collect()
    }

    /// All subjects, the library first.
    pub(super) fn subjects<E: Engine>(&self) -> Vec<Subject> {
        if !self.variants().is_empty() {
            return [vec![Subject::Library], self.variants()].concat();
        }
        let mut subjects = vec![Subject::Library, Subject::Loop];
        if matches!(self.handler_form, Form::Transactional | Form::SharedTransaction) && !self.loop_only {
            subjects.push(Subject::Naive(DeliveryConfig::default().transactional_concurrency));
        }
        if !self.handler_form.transactional() && !self.loop_only {
            subjects.push(Subject::Best);
            // Four round trips per record would take minutes.
            if self.rtt.is_none() {
                subjects.extend(E::SINGLY.iter().map(|connections| Subject::Naive(*connections)));
            }
        }
        subjects
    }

    /// The number of records for a subject.
    pub(super) fn records_of(&self, subject: Subject) -> usize {
        let by_default = match self.handler_form {
            Form::Single | Form::Batch => 200_000,
            Form::Transactional | Form::SharedTransaction => 20_000,
            Form::TransactionalBatch => 50_000,
        };
        let records = self.records.map_or(by_default, NonZeroUsize::get);
        let records = match subject {
            Subject::Naive(_) if !self.handler_form.transactional() => records.min(FEW),
            Subject::Loop if self.rtt.is_some() && !self.loop_only => records.min(FEW_AT_A_DISTANCE),
            _ => records,
        };
        records.next_multiple_of(self.handlers_of(subject))
    }

    /// The number of handlers, each of which gets a record of each event.
    pub(super) fn handlers_of(&self, subject: Subject) -> usize {
        if subject == Subject::With(Workload::FewFailInGroup) { 3 } else { self.handlers.get() }
    }
}

impl fmt::Display for Form {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Single => "single",
            Self::Batch => "batch",
            Self::Transactional => "transactional",
            Self::SharedTransaction => "shared-transaction",
            Self::TransactionalBatch => "transactional-batch",
        })
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Library => f.write_str("library"),
            Self::Grouped => f.write_str("grouped"),
            Self::AfterCrashes => f.write_str("after crashes"),
            Self::BreakerOn => f.write_str("breaker on"),
            Self::BreakerOff => f.write_str("breaker off"),
            Self::BesideStopped => f.write_str("beside stopped keys"),
            Self::With(workload) => workload.fmt(f),
            Self::Loop => f.write_str("loop"),
            Self::Best => f.write_str("best"),
            Self::Naive(connections) => write!(f, "naive{connections}"),
        }
    }
}
