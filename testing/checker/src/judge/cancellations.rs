//! A call is cancelled only for a cause, and a shutdown is forced only after its deadline.

use std::collections::HashMap;

use super::{
    Judge,
    calls::OpenCall,
    line::{Line, violation},
    names::Name,
    records::Record,
};
use crate::{Called, Invariant, Violation, What};

#[derive(Debug, Default)]
pub(super) struct Departures {
    /// When each process was told to stop.
    stopping: HashMap<String, u64>,
    /// The ejection of each instance.
    ejected: HashMap<Name, Ejection>,
    /// When the shutdown of each instance was forced.
    forced: HashMap<Name, u64>,
}

#[derive(Debug)]
struct Ejection {
    at: u64,
    is_for_database: bool,
}

impl Departures {
    pub(super) fn was_forced(&self, instance: Name, since: u64) -> bool {
        self.forced.get(&instance).is_some_and(|at| *at >= since)
    }
}

impl Judge {
    pub(super) fn of_cancellations(&mut self, line: &Line) -> Result<(), Violation> {
        let at = line.event.at;
        match &line.event.what {
            What::Stopping => {
                self.departures.stopping.insert(line.event.process.clone(), at);
            }
            What::Ejected { instance, handler } => {
                let ejection = Ejection { at, is_for_database: handler.is_none() };
                self.departures.ejected.insert(self.names.of(instance), ejection);
            }
            What::ShutdownForced { instance } => {
                self.reach("shutdown forced");
                let name = self.names.of(instance);
                let ejection = self.departures.ejected.get(&name);
                let ejection = ejection.filter(|it| it.is_for_database || self.is_disturbed(name, it.at));
                let ejected_at = ejection.map(|ejection| ejection.at);
                // A failover ends the claims for which the shutdown was waiting.
                let has_lost_claims =
                    self.expect.claimed && self.faults.excuse_of_all(at.saturating_sub(self.expect.handover));
                if !has_lost_claims && !self.is_past_deadline(ejected_at, line) {
                    let text = format!("the shutdown of {instance} is forced before its deadline");
                    return Err(violation(Invariant::Cancellation, text, [Some(line)]));
                }
                self.departures.forced.insert(name, at);
            }
            What::Withheld { call, ids } => {
                if let Some(open) = self.calls.open.get_mut(call) {
                    open.withheld.clone_from(ids);
                }
            }
            What::CallCancelled { call } => {
                self.count(Invariant::Cancellation);
                if let Some(open) = self.calls.open.get(call).filter(|open| !self.may_cancel(open, line)) {
                    let text = format!("call {call} is cancelled without a cause");
                    return Err(violation(Invariant::Cancellation, text, [Some(&open.line), Some(line)]));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn may_cancel(&self, open: &OpenCall, line: &Line) -> bool {
        let began = open.line.event.at;
        let ejection =
            self.departures.ejected.get(&open.instance).filter(|ejection| ejection.is_for_database);
        let explains = |called: &Called| match self.records.get(called.id) {
            // An operator has deleted it.
            None => true,
            // The lease of a locked claim cannot be renewed.
            Some(record) => {
                self.expect.claimed && (self.is_claim_locked(record) || self.may_share_with_locked(record))
            }
        };
        let mut withheld = open.withheld.iter().filter_map(|id| self.records.get(*id));
        self.is_disturbed(open.instance, began)
            || self.is_past_deadline(ejection.map(|ejection| ejection.at), line)
            || open.called().iter().any(explains)
            || withheld.any(|record| self.is_claim_locked(record))
    }

    /// Whether it has met a lock since its last renewal. That may have been just before its call began.
    fn is_claim_locked(&self, record: &Record) -> bool {
        self.claims.leased_at(record.id).is_some_and(|at| self.has_met_lock(record, at))
    }

    /// A shared transaction ends with any of its claims, and the history does not list those that it has yet to call.
    fn may_share_with_locked(&self, record: &Record) -> bool {
        let may_share = |other: &&Record| {
            other.handler == record.handler
                && other.attempts == 0
                && self.claims.expires_before(other.id, record.id)
        };
        self.expect.shared_transactions.contains(self.names.text(record.handler))
            && record.attempts == 0
            && self.records.iter().filter(may_share).any(|other| self.is_claim_locked(other))
    }

    /// Whether the process of this line has waited for as long as a shutdown does, since it was told to stop or since
    /// `ejected_at`.
    fn is_past_deadline(&self, ejected_at: Option<u64>, line: &Line) -> bool {
        let process = &line.event.process;
        let waits = self.limits.get(process).map_or(0, |own| own.shutdown_waits);
        let stopping_at = self.departures.stopping.get(process).copied();
        [stopping_at, ejected_at].into_iter().flatten().any(|since| since + waits <= line.event.at)
    }
}
