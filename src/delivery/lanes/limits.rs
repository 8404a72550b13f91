//! Handlers with a limit on their rate or their concurrency, those that have had their share of all calls, and members of
//! groups that are paused or whose circuit is open. Their lanes wait in queues of their own, so that no other lane waits behind them. With
//! tenants, so do those of every handler.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use super::queue::HandlerQueue;
use crate::{
    delivery::{
        fairness::{
            quotas::{HandlerTenant, Holding},
            shares::{FreeCalls, Shares},
        },
        work::LaneId,
    },
    handler::Entry,
    model::record::RecordId,
    rules::{fairness::tenants::HandlerCalls, rate::Rate},
};

/// A handler whose lanes wait by themselves.
struct Limited {
    /// The most runs under way. Never changes.
    concurrency: usize,
    /// The most calls per second. Never changes.
    rate: Option<Rate>,
    /// Whether the handler is transactional. Never changes.
    transactional: bool,
    /// Whether a named tenant leaves some calls to the others. A mixed batch has no single tenant. Never changes.
    has_reserve: bool,
    /// Lanes that are ready and wait only for the limit or the share. Pushed when a lane becomes ready, popped by `next`.
    waiting: HandlerQueue,
    /// Up to when the rate has granted calls, since `Limits::start`. Moved on by `begin`.
    paid_to: Duration,
    /// The value of `Limits::begun` at its last run.
    last_begun: u64,
}

/// The handlers with a limit that have had a ready lane, and those that have had their share.
#[derive(Default)]
pub(super) struct Limits {
    /// The zero of all times here: when a lane was first asked for. Set once, by `next` or `begin`.
    start: Option<Instant>,
    /// By the number of the handler. Added by `queue` and `queue_apart`.
    limited: BTreeMap<usize, Limited>,
    /// The numbers of the handlers that run nothing but `probes`.
    blocked: Vec<usize>,
    probes: Vec<RecordId>,
    /// Set before the first lane is queued.
    pub(super) is_by_tenant: bool,
    /// The number of runs so far.
    begun: u64,
    /// Whether the last `next` has kept every free call for handlers that wait for their turns.
    pub(super) keeps_all_calls: bool,
}

impl Limits {
    /// Returns whether the blocked handlers have changed.
    pub(super) fn block(&mut self, blocked: &[usize], probes: &[RecordId]) -> bool {
        let has_changed = self.blocked != blocked;
        blocked.clone_into(&mut self.blocked);
        probes.clone_into(&mut self.probes);
        has_changed
    }

    pub(super) fn is_blocked(&self, handler: usize) -> bool {
        self.blocked.contains(&handler)
    }

    pub(super) fn first_of(&self, handler: usize) -> Option<LaneId> {
        self.limited.get(&handler)?.waiting.first(None)
    }

    /// What each tenant has in runs.
    pub(super) fn in_runs(&self) -> impl Iterator<Item = (HandlerTenant, Holding)> {
        self.limited.iter().flat_map(|(&handler, limited)| {
            limited.waiting.in_runs().map(move |(tenant, held)| (HandlerTenant { handler, tenant }, held))
        })
    }

    /// The queue of ready lanes of this handler, or `None` if its lanes do not wait by themselves.
    pub(super) fn queue(&mut self, entry: &Entry) -> Option<&mut HandlerQueue> {
        let is_limited = self.is_by_tenant || entry.concurrency.is_some() || entry.lowest_rate().is_some();
        let is_apart =
            is_limited || self.limited.contains_key(&entry.number) || self.is_blocked(entry.number);
        is_apart.then(|| self.queue_apart(entry))
    }

    /// The queue of a handler whose lanes wait by themselves from now on.
    pub(super) fn queue_apart(&mut self, entry: &Entry) -> &mut HandlerQueue {
        let new = || Limited {
            concurrency: entry.concurrency.unwrap_or(usize::MAX),
            rate: entry.enforced_rate(),
            transactional: entry.form.is_transactional(),
            has_reserve: self.is_by_tenant && !matches!(entry.form.batch(), Some((_, true))),
            waiting: HandlerQueue::new(self.is_by_tenant),
            paid_to: Duration::ZERO,
            last_begun: 0,
        };
        &mut self.limited.entry(entry.number).or_insert_with(new).waiting
    }

    /// The next lane that the limits and the share of its handler let run now. `head` gives the id of a lane's first record,
    /// and `queued` the number of its records.
    pub(super) fn next(
        &mut self,
        shares: &Shares,
        calls: FreeCalls,
        now: Instant,
        head: impl Fn(LaneId) -> Option<RecordId>,
        queued: impl Fn(LaneId) -> usize,
    ) -> Option<LaneId> {
        let elapsed = now - *self.start.get_or_insert(now);
        let (mut next, mut kept) = (None, 0);
        for (number, limited) in &self.limited {
            if limited.waiting.is_empty() || limited.transactional != calls.transactional {
                continue;
            }
            let running = shares.runs(*number);
            if limited.may_start(running).is_none_or(|at| at > elapsed)
                || shares.longest_run(*number, calls) == 0
            {
                continue;
            }
            let free = || shares.runs_left(*number, calls).min(limited.concurrency - running);
            let reserve = limited.has_reserve.then(|| HandlerCalls { running, free: free() });
            let Some(lane) = limited.waiting.first(reserve) else { continue };
            if self.is_blocked(*number) && head(lane).is_none_or(|id| !self.probes.contains(&id)) {
                continue;
            }
            let has_turn = shares
                .rates
                .has_turn(*number, now, |most| limited.waiting.iter().take(most).map(&queued).sum());
            if shares.keeps_a_call(*number) {
                if has_turn {
                    (next, kept) = (Some((Default::default(), *number, reserve)), 0);
                    break;
                }
                kept += 1;
            }
            if !has_turn {
                continue;
            }
            // Handlers go by the oldest record, so that records complete in ranges of ids, which are cheaper to settle. With
            // tenants they take turns instead, because a quiet tenant's record is newer than any backlog.
            let rank =
                if self.is_by_tenant { (running, limited.last_begun, None) } else { (0, 0, head(lane)) };
            if next.is_none_or(|(best, _, _)| rank < best) {
                next = Some((rank, *number, reserve));
            }
        }
        self.keeps_all_calls = kept >= calls.free;
        let (_, number, reserve) = next.filter(|_| !self.keeps_all_calls)?;
        self.limited.get_mut(&number)?.waiting.pop(reserve)
    }

    /// A run of this handler begins.
    pub(super) fn begin(&mut self, handler: usize, now: Instant) {
        let now = now - *self.start.get_or_insert(now);
        let Some(limited) = self.limited.get_mut(&handler) else { return };
        self.begun += 1;
        limited.last_begun = self.begun;
        if let Some(Ok(paid_to)) = limited.rate.map(|rate| rate.take(limited.paid_to, now)) {
            limited.paid_to = paid_to;
        }
    }

    /// When the next waiting lane may run, if only its rate delays it.
    pub(super) fn next_start(&self, shares: &Shares, now: Instant) -> Option<Instant> {
        let start = self.start?;
        let waiting = self.limited.iter().filter(|(_, limited)| !limited.waiting.is_empty());
        let starts = waiting.filter_map(|(number, limited)| {
            Some(start + limited.may_start(shares.runs(*number))?).max(shares.rates.next_turn(*number))
        });
        // A handler whose time has come waits for something else, and must not hide the times of the others.
        starts.filter(|at| *at > now).min()
    }
}

impl Limited {
    /// When a run may start beside `running` others. `None`: not before one of them has ended.
    fn may_start(&self, running: usize) -> Option<Duration> {
        let begins = |rate: Rate| rate.take(self.paid_to, Duration::ZERO).err();
        let at = self.rate.and_then(begins).unwrap_or_default();
        (running < self.concurrency).then_some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        delivery::{
            fixtures::{self, PLAIN, TRANSACTIONAL},
            outcome::Run,
        },
        rules::fairness::tenants::Tenant,
        state::ownership::Ownership,
    };

    fn limits(concurrency: Option<usize>, rate: Option<Rate>) -> Limits {
        let mut entry = fixtures::entry();
        let of = std::sync::Arc::get_mut(&mut entry).unwrap();
        (of.concurrency, of.rate) = (concurrency, rate);
        let mut limits = Limits::default();
        (1..=3).for_each(|lane| limits.queue(&entry).unwrap().push(LaneId(lane), Tenant::UNNAMED));
        limits
    }

    fn head(lane: LaneId) -> Option<RecordId> {
        Some(lane.0.into())
    }

    /// A run of the only handler, which is reported as a whole.
    fn run(ownership: &Ownership) -> Run {
        Run { goes_on: false, ..fixtures::run(ownership, 1) }
    }

    #[tokio::test(start_paused = true)]
    async fn so_many_run_at_once() {
        let (mut limits, now) = (limits(Some(2), None), Instant::now());
        let (mut shares, ownership) = (fixtures::shares(), fixtures::owning_all());
        for lane in [1, 2] {
            assert_eq!(limits.next(&shares, PLAIN, now, head, |_| 1), Some(LaneId(lane)));
            limits.begin(0, now);
            shares.begin(&run(&ownership));
        }
        let next = (limits.next(&shares, PLAIN, now, head, |_| 1), limits.next_start(&shares, now));
        assert_eq!(next, (None, None), "it waits for an end");
        shares.complete_run(&run(&ownership));
        assert_eq!(limits.next(&shares, TRANSACTIONAL, now, head, |_| 1), None, "none is transactional");
        assert_eq!(limits.next(&shares, PLAIN, now, head, |_| 1), Some(LaneId(3)));
    }

    #[tokio::test(start_paused = true)]
    async fn so_many_begin_in_a_second() {
        let (mut limits, now) = (limits(None, Some(Rate::per_second(10))), Instant::now());
        let shares = fixtures::shares();
        assert_eq!(limits.next(&shares, PLAIN, now, head, |_| 1), Some(LaneId(1)));
        limits.begin(0, now);
        let later = now + Duration::from_millis(100);
        assert_eq!(
            (limits.next(&shares, PLAIN, now, head, |_| 1), limits.next_start(&shares, now)),
            (None, Some(later))
        );
        assert_eq!(limits.next(&shares, PLAIN, later, head, |_| 1), Some(LaneId(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_handler_with_the_oldest_record_is_next() {
        let (mut limits, mut entry, shares) = (Limits::default(), fixtures::entry(), fixtures::shares());
        for (number, lanes) in [[2, 3], [1, 4]].into_iter().enumerate() {
            std::sync::Arc::get_mut(&mut entry).unwrap().number = number;
            lanes.into_iter().for_each(|lane| limits.queue_apart(&entry).push(LaneId(lane), Tenant::UNNAMED));
        }
        let order = std::iter::from_fn(|| limits.next(&shares, PLAIN, Instant::now(), head, |_| 1));
        assert_eq!(Vec::from_iter(order), [1, 2, 3, 4].map(LaneId));
    }
}
