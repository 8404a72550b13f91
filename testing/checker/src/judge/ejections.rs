//! An instance ejects itself only for a cause: a fault, or first attempts that fail for several keys in a row.

use std::collections::{BTreeSet, HashMap, VecDeque};

use super::{
    Judge,
    line::{Line, violation},
    names::Name,
};
use crate::{CallKind, End, Invariant, Violation, What};

const KEYS: usize = 4;
/// A burst is what began within this time in nanoseconds. It "otherwise delivers" with more than this many deliveries per
/// failure.
const BURST: u64 = 30_000_000_000;
const DELIVERIES_PER_FAILURE: usize = 8;

/// By instance and handler.
#[derive(Debug, Default)]
pub(super) struct Ejections(HashMap<(Name, Name), Attempts>);

#[derive(Debug, Default)]
struct Attempts {
    /// When the latest successful call began.
    delivered_at: Option<u64>,
    /// When the recent first attempts that delivered began, and when those that failed ended.
    deliveries: VecDeque<u64>,
    failures: VecDeque<u64>,
    /// The keys that have failed since the last success.
    keys: BTreeSet<Name>,
    was_in_trouble: bool,
}

impl Attempts {
    fn delivered(&mut self, began: u64, is_first: bool) {
        self.keys.clear();
        self.delivered_at = self.delivered_at.max(Some(began));
        while self.deliveries.pop_front_if(|at| *at + BURST < began).is_some() {}
        if is_first {
            self.deliveries.push_back(began);
        }
    }

    fn failed(&mut self, key: Name, began: u64, now: u64) {
        while self.failures.pop_front_if(|at| *at + BURST < now).is_some() {}
        self.failures.push_back(now);
        let deliveries = self.deliveries.iter().filter(|at| **at + BURST >= now).count();
        let is_of_sound_burst = began + BURST >= now
            && self.delivered_at.is_some_and(|at| began <= at)
            && deliveries > DELIVERIES_PER_FAILURE * self.failures.len();
        if !is_of_sound_burst {
            self.keys.insert(key);
            self.was_in_trouble |= self.keys.len() >= KEYS;
        }
    }
}

impl Judge {
    /// Takes each event before the rest of the judge, which forgets a call at its end.
    pub(super) fn judge_ejections(&mut self, line: &Line) -> Result<(), Violation> {
        match &line.event.what {
            What::CallEnded { call, ends } => self.count_attempts(*call, ends, line.event.at),
            What::Ejected { instance, handler } => {
                self.reach("ejected");
                self.count(Invariant::Ejection);
                let name = self.names.of(instance);
                let has_cause = match handler {
                    Some(handler) => {
                        let attempts = self.ejections.0.get(&(name, self.names.of(handler)));
                        attempts.is_some_and(|attempts| attempts.was_in_trouble)
                    }
                    None => self.faults.was_sick(name),
                };
                if !has_cause && !self.faults.delay(name, 0) {
                    let text = format!("{instance} ejects itself without a cause");
                    return Err(violation(Invariant::Ejection, text, [Some(line)]));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn count_attempts(&mut self, call: u64, ends: &[End], now: u64) {
        let Some(open) = self.calls.open.get(&call).filter(|open| open.kind != CallKind::Fallback) else {
            return;
        };
        let began = open.line.event.at;
        for (called, end) in open.called().iter().zip(ends) {
            let attempts =
                self.ejections.0.entry((open.instance, self.names.of(&called.handler))).or_default();
            match end {
                End::Ok => attempts.delivered(began, called.attempt == 1),
                End::Failed | End::Unavailable | End::Panicked | End::TimedOut if called.attempt == 1 => {
                    attempts.failed(self.names.of(&called.key), began, now);
                }
                _ => {}
            }
        }
    }
}
