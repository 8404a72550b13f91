//! Finds the records that could run now, behind a backlog that does not fit into memory.
//!
//! Fetches read in id order. Suppose that one key has a million records, and another's first event comes after them: it would wait for
//! the whole backlog. While fetches are blocked like that, the lookahead lists the table without payloads, and picks the records of
//! other lanes.
//!
//! The invariant is that all it knows is a hint. Before a picked record is admitted, the database confirms that it overtakes nothing.
//!
//! A *sweep* lists the whole backlog. A *tail* lists only the newest ids, so that new records do not wait for a sweep. With
//! tenants, a *refill* lists one page from where a tenant was refused, once half of its quota is free again.
//!
//! `dispatcher/lookahead.rs` starts each round, `lanes/load.rs` tells it which lanes could run, and `query.rs` reads.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    time::Duration,
};

use tokio::time::Instant;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::refusals::Refusals;
use crate::{
    delivery::fairness::quotas::{HandlerTenant, Quotas},
    handler::Groups,
    model::record::{Lane, RecordId},
    partition::PartitionSet,
    rules::fetch::slices::Slices,
    store::{Listed, Listing},
};

/// The rows of one listing.
pub(super) const PAGE: usize = 4_096;
/// The most records that a round picks for one lane, which is one run.
const PER_LANE: usize = 32;
/// The most lanes that are remembered as passed over. Further ones cost a check each time they are listed.
const MOST_PASSED: usize = 262_144;
/// Other fetches wait for a round, so the pause after it is as long as the round, and at least this.
const LEAST_PAUSE: Duration = Duration::from_millis(1);
/// The pause between two sweeps, in multiples of the time that the last one took.
const PAUSE_PER_SWEEP: u32 = 20;
const LEAST_SWEEP_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_SWEEP_PAUSE: Duration = Duration::from_secs(10);
/// The pause between two tails, and between two looks at whether there is anything to do.
const TICK: Duration = Duration::from_millis(100);
/// A tail begins where the table ended this long ago, because ids become visible out of order.
const TAIL_OVERLAP: Duration = Duration::from_millis(500);
/// The ids that a tail lists while it is not known where the table ended then.
const FIRST_TAIL: RecordId = 1_024;
/// A tail that is this many ids behind, as after an import, leaves them to the sweep and starts again at the end.
const LONGEST_TAIL: RecordId = 16 * PAGE as RecordId;
/// The time without blocked fetches after which all that is known is dropped.
const KEPT_FOR: Duration = Duration::from_secs(5);
/// For how long tenants count as competing for memory after one was refused. That outlasts the pause between two sweeps.
const CONTENDED_FOR: Duration = Duration::from_secs(15);

/// What the lanes say about a listed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    InMemory,
    /// It would only wait in memory, because its handler or its lane has enough to do.
    Later,
    Now,
    /// It is needed if this tenant has not had its part of the handler and of memory.
    ByQuota(HandlerTenant),
}

/// The work of one fetch that looks ahead.
#[derive(Debug, Default)]
pub(crate) struct Round {
    /// The records to check and read, in id order.
    pub(super) picked: Vec<Listed>,
    /// The pages to list, one for each kind of pass.
    pub(super) pages: [Option<Page>; PASSES],
    /// Whether the fetch reads due records too.
    pub(super) reads_due: bool,
    /// The number of the partition at which a sample of due records begins, if the round takes one.
    pub(super) first_sampled: u8,
    /// The size of the sample's slices. Set by the planner.
    pub(super) slices: Slices,
}

/// What a round has learned.
#[derive(Default)]
pub(crate) struct Listings {
    /// The records that picked ones would have overtaken.
    pub(super) passed: Vec<Listed>,
    pub(super) listings: [Option<Listing>; PASSES],
    /// Where the next sample of due records begins, if this one was cut short.
    pub(super) next_sampled: Option<u8>,
    /// Whether its read of due records had no time for all partitions. `None` without such a read.
    pub(super) is_due_slow: Option<bool>,
    /// The part of the sweep's sample for which there was no time.
    pub(super) sample: Option<Sample>,
}

/// One page of a pass.
#[derive(Debug)]
pub(super) struct Page {
    /// `None` begins at the first pending record that is not in memory.
    pub(super) after: Option<RecordId>,
    /// What is left of the sample that began with the first page of a sweep.
    pub(super) sample: Option<Sample>,
}

/// The due records that precede a sweep.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) up_to: RecordId,
    pub(super) partitions: PartitionSet,
}

/// A tail, a refill or a sweep in progress.
#[derive(Default)]
struct Pass {
    after: Option<RecordId>,
    sample: Option<Sample>,
    /// Listed rows that wait for room in a round.
    rows: VecDeque<Listed>,
    is_listed: bool,
    /// The time that the rounds since its start have taken.
    took: Duration,
}

/// The kinds of passes, in the order in which they fill a round.
const TAIL: usize = 0;
const REFILL: usize = 1;
const SWEEP: usize = 2;
pub(super) const PASSES: usize = 3;

/// The lookahead of one instance.
pub(crate) struct Lookahead {
    passes: [Option<Pass>; PASSES],
    next_tail: Instant,
    next_sweep: Instant,
    /// The partitions of the last sweep. A further one makes the next sweep due.
    swept: PartitionSet,
    /// Where the table ended at recent times, the oldest first.
    ends: VecDeque<(Instant, RecordId)>,
    /// The first record that was left in the table, by the hash of its lane. Cleared by each sweep.
    passed: HashMap<u64, RecordId, foldhash::fast::RandomState>,
    refusals: Refusals,
    /// The partitions take turns in samples of due records, so that one tenant's cannot hide those of another.
    next_sampled: u8,
    /// Whether the last read of due records had no time for all partitions.
    is_due_slow: bool,
    /// Whether such a read was put off for a tail.
    owes_due: bool,
    next_round: Instant,
    /// When the last round began.
    began: Instant,
    is_blocked: bool,
    contended_until: Instant,
    /// Until when each handler, by its number, counts as having a tenant at its quota.
    refusing_until: BTreeMap<usize, Instant>,
}

impl Lookahead {
    pub(crate) fn new(now: Instant) -> Self {
        let (passes, swept, ends, passed, refusals) = Default::default();
        Self {
            passes,
            next_tail: now,
            next_sweep: now,
            swept,
            ends,
            passed,
            refusals,
            next_sampled: 0,
            is_due_slow: false,
            owes_due: false,
            next_round: now,
            began: now,
            is_blocked: false,
            contended_until: now,
            refusing_until: BTreeMap::new(),
        }
    }

    /// Takes note of whether fetches are blocked. Returns whether a round may begin; if none does, the next chance is a
    /// tick later.
    pub(crate) fn is_due(&mut self, is_blocked: bool, now: Instant) -> bool {
        if !is_blocked && !self.swept.is_empty() && now > self.next_round + KEPT_FOR {
            *self = Self::new(now);
        }
        self.is_blocked = is_blocked;
        let is_due = is_blocked && now >= self.next_round;
        if is_due {
            self.next_round = now + TICK;
        }
        is_due
    }

    /// Whether the backlogs of several tenants compete for memory.
    pub(crate) fn is_contended(&self, now: Instant) -> bool {
        now < self.contended_until
    }

    /// Whether a tenant of this handler has lately been refused a record.
    pub(crate) fn is_refusing(&self, handler: usize, now: Instant) -> bool {
        self.refusing_until.get(&handler).is_some_and(|until| now < *until)
    }

    /// When to ask again, if fetches are blocked.
    pub(crate) fn next_round(&self) -> Option<Instant> {
        self.is_blocked.then_some(self.next_round)
    }

    /// The next round, which picks at most `limit` records. `None` if there is nothing to do.
    pub(crate) fn begin(
        &mut self,
        partitions: PartitionSet,
        limit: usize,
        groups: &Groups,
        need: impl Fn(&Listed) -> Need,
        mut quotas: Quotas,
        now: Instant,
    ) -> Option<Round> {
        self.began = now;
        quotas.halve(self.is_contended(now));
        self.start_passes(partitions, &quotas, now);
        let mut round = Round { first_sampled: self.next_sampled, ..Round::default() };
        let (mut of_lanes, mut has_new) = (HashMap::<u64, usize>::new(), false);
        for kind in [TAIL, REFILL, SWEEP] {
            let Some(mut pass) = self.passes[kind].take() else { continue };
            while round.picked.len() < limit
                && let Some(row) = pass.rows.pop_front()
            {
                let (id, lane) = (row.0, hash(groups, &row.1));
                match self.passed.get(&lane) {
                    Some(first) if *first < id => continue,
                    // It was passed over before, and is judged again.
                    Some(first) if *first == id => drop(self.passed.remove(&lane)),
                    _ => {}
                }
                let (need, has_room) =
                    (need(&row), || of_lanes.get(&lane).is_none_or(|picked| *picked < PER_LANE));
                let is_picked = match need {
                    Need::InMemory => continue,
                    Need::Later => false,
                    Need::Now => has_room(),
                    Need::ByQuota(of) => has_room() && quotas.pick(of, id),
                };
                if is_picked {
                    *of_lanes.entry(lane).or_default() += 1;
                    round.picked.push(row);
                    has_new |= kind == TAIL;
                    continue;
                }
                self.pass_over(lane, id);
                if let Need::ByQuota(of) = need {
                    self.refusals.note(of, id);
                    self.refusing_until.insert(of.handler, now + CONTENDED_FOR);
                }
            }
            match (pass.rows.is_empty(), pass.is_listed) {
                (true, true) => {
                    self.end_pass(kind, &pass, now);
                    continue;
                }
                (true, false) => round.pages[kind] = Some(Page { after: pass.after, sample: pass.sample }),
                (false, _) => {}
            }
            self.passes[kind] = Some(pass);
        }
        if quotas.is_contended() {
            self.contended_until = now + CONTENDED_FOR;
        }
        round.picked.sort_unstable_by_key(|(id, _)| *id);
        round.picked.dedup_by_key(|(id, _)| *id);
        self.place_due_reads(&mut round, has_new);
        (!round.picked.is_empty() || round.reads_due || round.pages.iter().any(Option::is_some))
            .then_some(round)
    }

    /// Due records are read with each page of a tail, and at the start of a sweep. If that is slow, it waits until the tail's new
    /// records have been read, and so does the rest of a sample.
    fn place_due_reads(&mut self, round: &mut Round, has_new: bool) {
        let lists_tail = round.pages[TAIL].is_some();
        let starts_sweep = round.pages[SWEEP].as_ref().is_some_and(|page| page.after.is_none());
        let is_turn = if self.owes_due { lists_tail || !has_new } else { lists_tail && !self.is_due_slow };
        round.reads_due = starts_sweep || is_turn;
        self.owes_due = (self.owes_due || lists_tail) && !round.reads_due;
        if !round.reads_due && (lists_tail || has_new) {
            round.pages[SWEEP].take_if(|page| page.sample.is_some());
        }
    }

    /// The fetch of a round has ended, with or without an error.
    pub(crate) fn end(&mut self, found: Listings, groups: &Groups, now: Instant) {
        let took = now - self.began;
        self.next_round = now + took.max(LEAST_PAUSE);
        self.next_sampled = found.next_sampled.unwrap_or(self.next_sampled);
        self.is_due_slow = found.is_due_slow.unwrap_or(self.is_due_slow);
        found.passed.iter().for_each(|(id, lane)| self.pass_over(hash(groups, lane), *id));
        for (kind, (pass, listing)) in self.passes.iter_mut().zip(found.listings).enumerate() {
            let Some(pass) = pass else { continue };
            pass.took += took;
            let Some(listing) = listing else { continue };
            let is_behind = kind == TAIL && listing.highest.saturating_sub(listing.listed_to) > LONGEST_TAIL;
            if is_behind {
                self.ends.clear();
            }
            if listing.is_last() {
                self.ends.push_back((now, listing.listed_to));
            } else if self.ends.is_empty() {
                // The newest records need not wait for the first sweep.
                self.ends.push_back((now, listing.highest.saturating_sub(FIRST_TAIL)));
            }
            if kind == REFILL {
                self.refusals.forget(pass.after.unwrap_or_default(), listing.listed_to);
            }
            pass.after = Some(listing.listed_to);
            pass.sample = found.sample.filter(|_| kind == SWEEP);
            pass.is_listed = (listing.is_last() && pass.sample.is_none()) || is_behind || kind == REFILL;
            pass.rows = listing.rows.into();
        }
    }

    fn start_passes(&mut self, partitions: PartitionSet, quotas: &Quotas, now: Instant) {
        let has_grown = !partitions.without(self.swept).is_empty();
        if self.passes[SWEEP].is_none() && (has_grown || now >= self.next_sweep) {
            (self.passes[SWEEP], self.swept) = (Some(Pass::default()), partitions);
            self.passed.clear();
        }
        while self.ends.get(1).is_some_and(|(at, _)| *at + TAIL_OVERLAP <= now) {
            self.ends.pop_front();
        }
        if self.passes[TAIL].is_none() && now >= self.next_tail && !self.owes_due {
            self.passes[TAIL] =
                self.ends.front().map(|(_, end)| Pass { after: Some(*end), ..Pass::default() });
        }
        if self.passes[REFILL].is_none() {
            let first = self.refusals.take_next(|of| quotas.is_half_free(of));
            self.passes[REFILL] =
                first.map(|first| Pass { after: Some(first.saturating_sub(1)), ..Pass::default() });
        }
    }

    fn end_pass(&mut self, kind: usize, pass: &Pass, now: Instant) {
        if kind == TAIL {
            self.next_tail = now + TICK;
        } else if kind == SWEEP {
            self.next_sweep =
                now + (pass.took * PAUSE_PER_SWEEP).clamp(LEAST_SWEEP_PAUSE, LONGEST_SWEEP_PAUSE);
        }
    }

    fn pass_over(&mut self, lane: u64, id: RecordId) {
        if self.passed.len() < MOST_PASSED {
            let first = self.passed.entry(lane).or_insert(id);
            *first = id.min(*first);
        }
    }
}

fn hash(groups: &Groups, stored: &Lane) -> u64 {
    xxh3_64_with_seed(stored.key.as_bytes(), xxh3_64(groups.lane_name(&stored.handler).as_bytes()))
}

/// The picked records that overtake none of the `passed` ones.
pub(super) fn in_order(picked: &[Listed], passed: &[Listed], groups: &Groups) -> Vec<Listed> {
    let mut firsts: HashMap<Lane, RecordId> = HashMap::new();
    for (id, stored) in passed {
        let first = firsts.entry(groups.shared(stored)).or_insert(*id);
        *first = (*id).min(*first);
    }
    let is_free = |(id, stored): &&Listed| firsts.get(&groups.shared(stored)).is_none_or(|first| id < first);
    picked.iter().filter(is_free).cloned().collect()
}

#[cfg(test)]
mod tests;
