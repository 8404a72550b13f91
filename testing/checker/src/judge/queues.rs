//! The time that a record spends behind the calls of others, which no setting bounds when work exceeds capacity.
//!
//! Only a fair wait is measured: each other record may go first once. And only before the calls that the record needs in order
//! to end, which are its first and those that count. So neither starvation nor a restarted clock can hide here.

use std::collections::HashMap;

use crate::{CallKind, Event, What};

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
    is_transactional: bool,
    /// The earliest `served_at` of its records.
    queued_at: u64,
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

    pub(super) fn take(&mut self, Event { at, what, .. }: &Event) {
        match what {
            What::Stored { id, handler, .. } => {
                self.records.insert(*id, Turns { handler: handler.clone(), ..Turns::default() });
            }
            What::CallBegan { call, kind, records, .. } if *kind != CallKind::Fallback => {
                let is_transactional = matches!(kind, CallKind::Transactional | CallKind::TransactionalBatch);
                let mut queued_at = *at;
                for record in records {
                    self.is_transactional.insert(record.handler.clone(), is_transactional);
                    let turns = self.records.entry(record.id).or_default();
                    (turns.is_called, queued_at) = (true, queued_at.min(turns.served_at));
                }
                self.calls.insert(*call, Call { began: *at, is_transactional, queued_at });
            }
            What::CallEnded { call, .. } => self.ended(*call, *at),
            What::Changed { id, attempts, .. } => self.changed(*id, *attempts, *at),
            _ => {}
        }
    }

    fn ended(&mut self, call: u64, now: u64) {
        let Some(call) = self.calls.remove(&call) else { return };
        for (id, wait) in self.waits.iter_mut().filter(|(_, wait)| call.queued_at <= wait.queued_at) {
            let turns = self.records.get(id).filter(|turns| !turns.is_called);
            if turns.and_then(|turns| self.is_transactional.get(&turns.handler))
                == Some(&call.is_transactional)
            {
                wait.current += now.saturating_sub(call.began.max(wait.counted_to));
                wait.counted_to = now;
            }
        }
    }

    fn changed(&mut self, id: i64, attempts: u32, now: u64) {
        let Some(turns) = self.records.get_mut(&id) else { return };
        let has_counted = std::mem::replace(&mut turns.attempts, attempts) < attempts;
        if !std::mem::take(&mut turns.is_called) {
            return;
        }
        turns.served_at = now;
        if let Some(wait) = self.waits.get_mut(&id) {
            let needed = if has_counted || wait.earlier.is_none() { wait.current } else { 0 };
            let earlier = Some(wait.earlier.unwrap_or(0) + needed);
            *wait = Wait { queued_at: now, counted_to: now, current: 0, earlier };
        }
    }
}
