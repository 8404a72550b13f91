//! The time that a record spends behind the calls of others, which no setting bounds when work exceeds capacity.
//!
//! Only a fair wait is measured: each other record may go first once. And only before the calls that the record needs in order
//! to end, which are its first, its last and those that count. So neither starvation nor a restarted clock can hide here.

use std::collections::{BTreeMap, HashMap};

use crate::{CallKind, Event, Status, What};

#[derive(Debug, Default)]
pub(super) struct Queues {
    records: HashMap<i64, Turns>,
    /// Transactional handlers share one limit of calls, and all others another.
    is_transactional: HashMap<String, bool>,
    calls: HashMap<u64, Call>,
    waits: HashMap<i64, Wait>,
}

#[derive(Debug, Default)]
struct Turns {
    handler: String,
    attempts: u32,
    /// Whether a call has begun whose outcome is not stored yet.
    is_called: bool,
    /// When its last outcome was stored.
    served_at: u64,
}

#[derive(Debug)]
struct Call {
    began: u64,
    handler: String,
    is_transactional: bool,
    /// The earliest `served_at` of its records.
    queued_at: u64,
    /// The lowest id among its records that had no outcome yet.
    oldest_new: Option<i64>,
}

#[derive(Debug, Default)]
struct Wait {
    queued_at: u64,
    /// Concurrent calls are counted once.
    counted_to: u64,
    current: u64,
    /// The sum for its earlier turns. `None` before the first.
    earlier: Option<u64>,
}

impl Queues {
    pub(super) fn enter(&mut self, id: i64, now: u64) {
        self.waits.insert(id, Wait { queued_at: now, counted_to: now, ..Wait::default() });
    }

    pub(super) fn leave(&mut self, id: i64) {
        self.waits.remove(&id);
    }

    pub(super) fn waited(&self, id: i64) -> u64 {
        self.waits.get(&id).map_or(0, |wait| wait.current + wait.earlier.unwrap_or(0))
    }

    pub(super) fn take(&mut self, Event { at, what, .. }: &Event, call_intervals: &BTreeMap<String, u64>) {
        match what {
            What::Stored { id, handler, .. } => {
                self.records.insert(*id, Turns { handler: handler.clone(), ..Turns::default() });
            }
            What::CallBegan { call, kind, records, .. } if *kind != CallKind::Fallback => {
                let is_transactional = matches!(kind, CallKind::Transactional | CallKind::TransactionalBatch);
                let (mut queued_at, mut oldest_new) = (*at, None);
                for record in records {
                    self.is_transactional.insert(record.handler.clone(), is_transactional);
                    let turns = self.records.entry(record.id).or_default();
                    (turns.is_called, queued_at) = (true, queued_at.min(turns.served_at));
                    if turns.served_at == 0 {
                        oldest_new = Some(record.id.min(oldest_new.unwrap_or(record.id)));
                    }
                }
                let handler = records.first().map(|record| record.handler.clone()).unwrap_or_default();
                self.calls
                    .insert(*call, Call { began: *at, handler, is_transactional, queued_at, oldest_new });
            }
            What::CallEnded { call, .. } => self.ended(*call, *at, call_intervals),
            What::Changed { id, status, attempts, .. } => self.changed(*id, *status, *attempts, *at),
            _ => {}
        }
    }

    fn ended(&mut self, call: u64, now: u64, call_intervals: &BTreeMap<String, u64>) {
        let Some(call) = self.calls.remove(&call) else { return };
        for (id, wait) in self.waits.iter_mut().filter(|(_, wait)| call.queued_at <= wait.queued_at) {
            let turns = self.records.get(id).filter(|turns| !turns.is_called);
            if turns.and_then(|turns| self.is_transactional.get(&turns.handler))
                == Some(&call.is_transactional)
            {
                // A backlog is also limited by its fetches, which take the time between the calls.
                let is_in_backlog =
                    wait.earlier.is_none() && call.oldest_new.is_some_and(|older| older < *id);
                // However short a call is, it has used one interval of its own handler's rate limit.
                let is_same_handler = turns.is_some_and(|turns| turns.handler == call.handler);
                let interval = call_intervals.get(&call.handler).filter(|_| is_same_handler);
                let began = call.began.saturating_sub(interval.copied().unwrap_or(0));
                let from = if is_in_backlog { wait.counted_to } else { began.max(wait.counted_to) };
                wait.current += now.saturating_sub(from);
                wait.counted_to = now;
            }
        }
    }

    fn changed(&mut self, id: i64, status: Status, attempts: u32, now: u64) {
        let Some(turns) = self.records.get_mut(&id) else { return };
        let has_counted = std::mem::replace(&mut turns.attempts, attempts) < attempts;
        if !std::mem::take(&mut turns.is_called) {
            return;
        }
        turns.served_at = now;
        if let Some(wait) = self.waits.get_mut(&id) {
            let is_last = !matches!(status, Status::Pending | Status::Delayed);
            let needed = if has_counted || is_last || wait.earlier.is_none() { wait.current } else { 0 };
            let earlier = Some(wait.earlier.unwrap_or(0) + needed);
            *wait = Wait { queued_at: now, counted_to: now, current: 0, earlier };
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::{Called, End};

    const WAITER: i64 = 5;

    /// How long the waiter has been queued after these events, which are 1 ns apart.
    fn waited(events: &[Vec<What>]) -> u64 {
        waited_with(&BTreeMap::new(), events)
    }

    fn waited_with(call_intervals: &BTreeMap<String, u64>, events: &[Vec<What>]) -> u64 {
        let mut queues = Queues::default();
        queues.records.insert(WAITER, Turns::default());
        queues.enter(WAITER, 0);
        for (at, what) in (1..).zip(events.concat()) {
            queues.take(&Event { at, process: String::new(), what }, call_intervals);
        }
        queues.waited(WAITER)
    }

    fn call(id: i64) -> Vec<What> {
        let (handler, key, instance) = Default::default();
        let called = Called { id, event: Uuid::nil(), handler, key, partition: 0, generation: 1, attempt: 1 };
        vec![
            What::CallBegan { call: 0, instance, kind: CallKind::Single, records: vec![called] },
            What::CallEnded { call: 0, ends: vec![End::Unavailable] },
            What::Changed { id, status: Status::Delayed, attempts: 0, by: None },
        ]
    }

    #[test]
    fn only_first_calls_of_older_records_account_for_the_time_between_calls() {
        assert_eq!(waited(&[call(1), call(2)]), 5);
        assert_eq!(waited(&[call(1), call(1)]), 2);
        assert_eq!(waited(&[call(6), call(7)]), 2);
    }

    #[test]
    fn a_rate_limit_adds_one_interval_for_each_other_record() {
        let intervals = BTreeMap::from([(String::new(), 1)]);
        assert_eq!(waited_with(&intervals, &[call(6), call(7)]), 4);
        assert_eq!(waited_with(&intervals, &[call(6), call(6)]), 2, "a second turn is unfair");
    }

    #[test]
    fn the_wait_for_an_uncounted_call_is_kept_only_if_it_ends_the_record() {
        let mut last = call(WAITER);
        last[2] = What::Changed { id: WAITER, status: Status::Gone, attempts: 0, by: None };
        assert_eq!(waited(&[call(WAITER), call(6), call(WAITER)]), 0);
        assert_eq!(waited(&[call(WAITER), call(6), last]), 1);
    }
}
