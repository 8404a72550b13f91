//! Judges events, one by one, by the invariants.
//!
//! The judge keeps open things: transactions, records without an end, calls, the owners of partitions,
//! faults. Of a thing that has ended it keeps only the id, so that memory does not grow with the history.
//! Each open thing keeps its lines, and a violation shows exactly these lines.

mod absences;
mod calls;
mod cancellations;
mod claims;
mod dedup;
mod deletions;
mod ejections;
mod end;
mod endings;
mod faults;
mod forgets;
mod ids;
mod joins;
mod lanes;
mod late_retries;
mod line;
mod locks;
mod members;
mod names;
mod operations;
mod outages;
mod ownership;
mod records;
mod repeats;
mod rows;
mod shares;
mod starts;
mod waits;
mod writers;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use self::{
    calls::Calls,
    claims::Claims,
    dedup::Dedup,
    faults::Faults,
    forgets::Forgets,
    ids::Ids,
    lanes::Lanes,
    line::{Line, Numbered, violation},
    members::Members,
    names::{Name, Names},
    outages::Outages,
    ownership::Ownership,
    records::Records,
    shares::Shares,
    waits::Waits,
    writers::Writers,
};
use crate::{Event, Expect, Invariant, Report, Truth, Violation, What};

/// See [`What::Limits`].
#[derive(Debug)]
struct Limits {
    bounds: BTreeMap<String, u64>,
    discard_noticed: u64,
    shutdown_waits: u64,
}

/// A judge of one history.
#[derive(Debug)]
pub struct Judge {
    expect: Expect,
    /// By process.
    limits: HashMap<String, Limits>,
    report: Report,
    judged: [u64; Invariant::ALL.len()],
    reached: BTreeMap<&'static str, u64>,
    names: Names,
    writers: Writers,
    dedup: Dedup,
    absences: absences::Absences,
    deletions: deletions::Deletions,
    operations: operations::Operations,
    changes: joins::Changes,
    records: Records,
    lanes: Lanes,
    calls: Calls,
    ownership: Ownership,
    claims: Claims,
    members: Members,
    faults: Faults,
    waits: Waits,
    shares: Shares,
    forgets: Forgets,
    outages: Outages,
    endings: endings::Endings,
    locks: locks::Locks,
    departures: cancellations::Departures,
    ejections: ejections::Ejections,
    /// Completed records that are kept, and deleted ones.
    kept: Ids,
    gone: Ids,
    highest_id: i64,
    /// The number of completions and effects of transactional handlers, by event and handler.
    completed: HashMap<(uuid::Uuid, Name), u32>,
    effects: BTreeMap<(uuid::Uuid, String), Vec<Line>>,
    /// The number of effects that may exist without a completion, by event and handler.
    apart: BTreeMap<(uuid::Uuid, String), usize>,
    /// Handlers whose effects are judged, and those whose lanes go on.
    transactional: BTreeSet<Name>,
    passes_failures: BTreeSet<Name>,
    passes_failed: BTreeSet<Name>,
    /// The group of each handler that has one.
    groups: HashMap<Name, Name>,
    is_rolled_out: bool,
    ended: bool,
}

impl Judge {
    /// A judge before the first event.
    #[must_use]
    pub fn new(expect: Expect) -> Self {
        let mut names = Names::default();
        let mut of = |set: &BTreeSet<String>| set.iter().map(|name| names.of(name)).collect();
        let transactional = of(&expect.transactional);
        let (passes_failures, passes_failed) = (of(&expect.passes_failures), of(&expect.passes_failed));
        // The prefix keeps a group apart from a handler of the same name.
        let groups = expect
            .groups
            .iter()
            .map(|(handler, group)| (names.of(handler), names.of(&format!("group {group}"))))
            .collect();
        Self {
            limits: HashMap::new(),
            report: Report::default(),
            judged: [0; Invariant::ALL.len()],
            reached: BTreeMap::new(),
            writers: Writers::default(),
            dedup: Dedup::default(),
            absences: Default::default(),
            deletions: Default::default(),
            operations: Default::default(),
            changes: Default::default(),
            records: Records::default(),
            lanes: Lanes::default(),
            calls: Calls::default(),
            ownership: Ownership::default(),
            claims: Claims::default(),
            members: Members::default(),
            faults: Faults::new(&expect),
            waits: Waits::default(),
            shares: Shares::default(),
            forgets: Forgets::new(expect.forgets),
            outages: Outages::default(),
            endings: endings::Endings::default(),
            locks: locks::Locks::default(),
            departures: cancellations::Departures::default(),
            ejections: ejections::Ejections::default(),
            kept: Ids::default(),
            gone: Ids::default(),
            highest_id: i64::MIN,
            completed: HashMap::new(),
            effects: BTreeMap::new(),
            apart: BTreeMap::new(),
            transactional,
            passes_failures,
            passes_failed,
            groups,
            is_rolled_out: false,
            ended: false,
            names,
            expect,
        }
    }

    /// Judges the next event. After a violation, the judge must not be used again.
    ///
    /// # Errors
    /// The violated invariant.
    pub fn take(&mut self, event: &Event) -> Result<(), Violation> {
        self.report.events += 1;
        let line = Arc::new(Numbered { position: self.report.events, event: event.clone() });
        self.forgets.trim(event.at);
        self.follow_absences(&line);
        self.judge_deletions(&line)?;
        self.judge_operations(&line)?;
        self.judge_joins(&line)?;
        self.judge_locks(&line)?;
        self.judge_ejections(&line)?;
        self.judge_shares(event.at, &line)?;
        self.judge_waits(event.at, &line)?;
        self.judge_outages(&line)?;
        self.dispatch(&line)?;
        self.judge_endings(&line)
    }

    fn dispatch(&mut self, line: &Line) -> Result<(), Violation> {
        match &line.event.what {
            What::Scheduling { .. }
            | What::Scheduled { .. }
            | What::ScheduleFailed { .. }
            | What::ScheduleUnknown { .. }
            | What::Committing { .. }
            | What::Committed { .. }
            | What::CommitUnknown { .. }
            | What::RolledBack { .. }
            | What::Delaying { .. }
            | What::Expiring { .. }
            | What::Keyed { .. }
            | What::Duplicate { .. }
            | What::Cancelled { .. }
            | What::Undone { .. } => self.of_writer(line),
            What::CallBegan { .. } => self.call_began(line),
            What::CallEnded { call, ends } => self.call_ended(*call, ends, line),
            What::Settled { event } => self.judge_settled(event, line),
            What::CallCancelled { .. } | What::ShutdownForced { .. } => self.of_cancellations(line),
            What::Stopping | What::Ejected { .. } | What::Withheld { .. } => self.of_cancellations(line),
            What::Unwritable { .. } | What::LaneLocked { .. } | What::MetOutage { .. } => Ok(()),
            What::Deleting { .. } | What::Deleted | What::Lacks { .. } => Ok(()),
            What::Paused { .. } | What::Resuming | What::Starting | What::Started => Ok(()),
            What::Operating | What::Repaired { .. } | What::Retired { .. } => Ok(()),
            What::Stored { .. } => self.stored(line),
            What::Changed { .. } => self.changed(line),
            What::Claimed { .. }
            | What::Unclaimed { .. }
            | What::Joined { .. }
            | What::Draining { .. }
            | What::Left { .. }
            | What::Evicted { .. } => self.of_cluster(line),
            What::RecordClaimed { .. } | What::RecordUnclaimed { .. } => self.of_claims(line),
            What::Retried { id } | What::Discarded { id } | What::Replaced { id } => {
                self.repaired(*id, line);
                Ok(())
            }
            What::Effect { event, handler } => {
                self.effects.entry((*event, handler.clone())).or_default().push(Arc::clone(line));
                Ok(())
            }
            What::EffectApart { event, handler } => {
                self.reach("effect apart");
                *self.apart.entry((*event, handler.clone())).or_default() += 1;
                Ok(())
            }
            What::LeaseUntil { instance, until } => self.lease(instance, *until, line),
            What::LeaseLapsed { instance } => self.suspend_calls(instance, line),
            What::Limits { .. } | What::Sampled { .. } | What::Remains { .. } | What::Logged { .. } => {
                self.sampled(line)
            }
            What::FaultBegan { .. } | What::FaultEnded { .. } => self.of_faults(line),
            What::FailedOver { back_to } => {
                self.failed_over(*back_to, line);
                Ok(())
            }
            What::Settling => {
                self.settle_down(line.event.at);
                Ok(())
            }
            What::RolledOut => {
                self.is_rolled_out = true;
                Ok(())
            }
            What::Finished => self.all_done(line),
            What::Saw { what } => {
                *self.report.reached.entry(what.clone()).or_default() += 1;
                Ok(())
            }
        }
    }

    fn repaired(&mut self, id: i64, line: &Line) {
        self.reach("repair");
        self.person(id, line);
        if let Some(record) = self.records.get_mut(id) {
            record.repaired_at = Some(line.event.at);
        }
    }

    /// Judges the invariants that need the end.
    ///
    /// # Errors
    /// The violated invariant.
    pub fn finish(mut self) -> Result<Report, Violation> {
        self.judge_effects()?;
        self.judge_rest()?;
        for (invariant, count) in Invariant::ALL.into_iter().zip(self.judged).filter(|(_, count)| *count > 0)
        {
            self.report.judged.insert(invariant, count);
        }
        for (what, count) in self.reached {
            *self.report.reached.entry(what.to_owned()).or_default() += count;
        }
        if !self.expect.sometimes.is_empty() {
            *self.report.judged.entry(Invariant::Sometimes).or_default() += 1;
            self.report.require(self.expect.sometimes.iter().map(String::as_str))?;
        }
        Ok(self.report)
    }

    /// Counts one judgement of an invariant.
    fn count(&mut self, invariant: Invariant) {
        self.judged[usize::from(invariant.number()) - 1] += 1;
    }

    /// Counts a state that should occur in some run.
    fn reach(&mut self, what: &'static str) {
        *self.reached.entry(what).or_default() += 1;
    }

    /// Whether the history has the events of rows.
    fn has_rows(&self) -> bool {
        self.expect.truth == Truth::Rows
    }

    /// Judges samples and log lines.
    fn sampled(&mut self, line: &Line) -> Result<(), Violation> {
        match &line.event.what {
            &What::Limits { ref bounds, discard_noticed, shutdown_waits } => {
                let limits = Limits { bounds: bounds.clone(), discard_noticed, shutdown_waits };
                self.limits.insert(line.event.process.clone(), limits);
            }
            What::Sampled { name, value } => {
                let bounds =
                    self.limits.get(&line.event.process).map_or(&self.expect.bounds, |own| &own.bounds);
                let Some(bound) = bounds.get(name).copied() else { return Ok(()) };
                self.count(Invariant::Bounds);
                if *value > bound {
                    let text = format!("{value} {name}, where {bound} are allowed");
                    return Err(violation(Invariant::Bounds, text, [Some(line)]));
                }
            }
            What::Remains { name, value } => {
                self.count(Invariant::Quiet);
                if *value > 0 {
                    return Err(violation(
                        Invariant::Quiet,
                        format!("{value} {name} are left"),
                        [Some(line)],
                    ));
                }
            }
            What::Logged { text } => {
                let Some(canary) = &self.expect.canary else { return Ok(()) };
                let told = text.contains(canary.as_str());
                self.count(Invariant::Secrets);
                if told {
                    return Err(violation(Invariant::Secrets, "a log line contains a payload", [Some(line)]));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
