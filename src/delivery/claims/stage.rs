//! The records that this instance has claimed, and what to claim next.

mod completion;
mod intake;

use std::{
    collections::HashMap,
    sync::{
        Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::{Wanted, outcomes::Outcomes, pace::Pace, queues::Queues, suspects::Suspects, wants::Wants};
use crate::{
    delivery::{
        ERROR_PAUSE,
        config::DeliveryConfig,
        fairness::shares::{FreeCalls, Shares},
        outcome::Run,
        work::Item,
    },
    handler::Registry,
    model::{
        instance::InstanceId,
        record::{Record, RecordId},
    },
    rules::{
        claim::{Found, claim_size, crashes_of_a_suspect, renew_after},
        pacing::{FetchLimits, fetch_bytes, fetch_records},
    },
    state::ownership::Ownership,
    store::{ClaimEnd, ClaimOutcome, Claimed, Handlers, Source},
    telemetry::Signal,
};

/// A record that this instance has claimed.
struct Held {
    /// The token of the claim.
    token: i64,
    /// The bytes of its payload.
    bytes: usize,
    /// Keeps a run that has the record from calling it.
    is_lost: Weak<AtomicBool>,
}

/// The claims of one instance.
pub(crate) struct Claims {
    /// Claims without a durable outcome. Added by `admit`, removed by `settled` and `remove`.
    held: HashMap<RecordId, Held>,
    /// The payload bytes of the claims. Follows `held`.
    bytes: usize,
    /// The mean payload of the last claim, which sizes the next one when nothing is held.
    mean_bytes: usize,
    /// The most records per claim. A failed claim halves it, because its payloads may be more than the link carries
    /// within the timeout. Each successful claim raises it by a quarter.
    most_records: usize,
    /// The claimed records that wait for their calls.
    waiting: Queues,
    /// Outcomes that wait for a write. Pushed by `complete_run`, `admit` and `stop`, taken by `next_outcomes`.
    outcomes: Outcomes,
    /// What to claim next.
    wants: Wants,
    /// Added by `admit`, removed when their claims end.
    suspects: Suspects,
    last_tries_from: Instant,
    /// Signals that wait to be emitted. Pushed by `admit` and `complete_run`, taken by `take_signals`.
    signals: Vec<Signal>,
    /// How claims and writes of outcomes alternate. Updated by `admit`.
    pace: Pace,
    /// How many handlers the last claim left out, because they had enough. Set by `next_claim`.
    left_out: usize,
    /// When the leases are renewed. Set by `admit` and `next_renewal`, cleared when nothing is held.
    renew_at: Option<Instant>,
    /// Whether nothing more is claimed or run. Set by `stop`.
    stopping: bool,
    /// The length of a lease. Never changes.
    lease: Duration,
    /// The limits of claims. Never changes.
    limits: FetchLimits,
}

impl Claims {
    pub(crate) fn new(me: InstanceId, config: &DeliveryConfig, shares: Shares, now: Instant) -> Self {
        Self {
            held: HashMap::new(),
            bytes: 0,
            mean_bytes: 0,
            waiting: Queues::new(shares, now),
            outcomes: Outcomes::default(),
            wants: Wants::new(me, config.poll_interval, now),
            suspects: Suspects::new(config.max_crashes),
            last_tries_from: now,
            signals: Vec::new(),
            pace: Pace::default(),
            most_records: usize::MAX,
            left_out: 0,
            renew_at: None,
            stopping: false,
            lease: config.claim_lease,
            limits: config.memory(),
        }
    }

    /// Claims no suspect that one more crash would fail before this time. A process that keeps crashing for a reason of its
    /// own does not live that long.
    pub(crate) fn with_last_tries_from(mut self, time: Instant) -> Self {
        self.last_tries_from = time;
        self
    }

    /// There may be pending records.
    pub(crate) fn want(&mut self) {
        self.wants.want();
    }

    /// There may be pending and due records.
    pub(crate) fn want_all(&mut self) {
        self.wants.want_all();
    }

    /// Releases the waiting records of a paused handler, except for these probes.
    pub(crate) fn release_handler(&mut self, number: usize, probes: &[RecordId]) {
        for item in self.waiting.take_of(number) {
            match probes.contains(&item.id()) {
                true => self.waiting.put_back(number, item),
                false => self.release(&item),
            }
        }
    }

    /// Limits the runs of the handlers that ramp up.
    pub(crate) fn ramp(&mut self, limits: &[(usize, usize)]) {
        self.waiting.ramp(limits);
    }

    pub(crate) fn is_held(&self, id: RecordId) -> bool {
        self.held.contains_key(&id)
    }

    /// What to claim now, if anything.
    pub(crate) fn next_claim(&mut self, entries: usize, now: Instant) -> Option<Wanted> {
        let full = self.waiting.with_enough(self.limits.batch_size);
        if full.len() < self.left_out {
            self.wants.want_all();
            self.left_out = full.len();
        }
        if self.stopping || !self.wants.is_any(now) {
            return None;
        }
        let limit = claim_size(self.limits, self.held.len(), self.bytes, self.waiting.is_shared());
        if limit == 0 {
            // The payloads of a claim were larger than those before it.
            self.waiting.take_excess(self.limits.batch_size).into_iter().for_each(|item| self.release(&item));
        }
        if limit == 0 || full.len() >= entries {
            return None;
        }
        let source = self.wants.next(self.suspects.source(now >= self.last_tries_from), full.len())?;
        self.left_out = full.len();
        let limit = match source {
            Source::Pending(reading) => reading.limit(limit),
            Source::Due | Source::DueFrom(_) => limit,
            Source::SuspectsBelow(_) => limit.min(self.suspects.room()),
            Source::Suspect | Source::Record(_) => 1,
        };
        let most = self.limits.max_in_flight_bytes;
        let limit = limit.min(fetch_records(most, self.mean_bytes)).min(self.most_records).max(1);
        Some(Wanted { source, handlers: Handlers::Except(full), limit, bytes: fetch_bytes(most, self.bytes) })
    }

    /// How many woken records to claim now, if there is room. Like a probe, they are named by their ids.
    pub(crate) fn woken_claim(&self) -> Option<Wanted> {
        let room = claim_size(self.limits, self.held.len(), self.bytes, self.waiting.is_shared());
        let most = self.limits.max_in_flight_bytes;
        let (limit, bytes) = (room.min(fetch_records(most, self.mean_bytes)), fetch_bytes(most, self.bytes));
        (limit > 0 && !self.stopping).then_some(Wanted { limit, bytes, ..Wanted::PROBE })
    }

    /// A claim has failed: the next one waits.
    pub(crate) fn claim_failed(&mut self, wanted: &Wanted, now: Instant) {
        if matches!(wanted.source, Source::Pending(_) | Source::Due | Source::DueFrom(_)) {
            self.most_records = wanted.limit / 2;
        }
        self.wants.failed(wanted.source, now);
    }

    /// Adds claimed records. Their leases began at `began`, on the clock.
    pub(crate) fn admit(
        &mut self,
        wanted: &Wanted,
        claimed: Claimed,
        (registry, ownership): (&Registry, &Ownership),
        (began, now): (Duration, Instant),
    ) {
        let Claimed { records, selected, is_full, crashes, .. } = claimed;
        let claimed = records.len();
        if claimed != selected {
            self.signals.push(Signal::ClaimsDiffer { selected, claimed });
        }
        let ids = records.iter().map(|record| record.delivery.id);
        let last = records.iter().map(|record| record.delivery.partition).max();
        let found = Found { ids: ids.clone().min().zip(ids.clone().max()), last, is_full };
        if self.suspects.claimed(wanted.source, ids, crashes) {
            self.wants.want_suspect();
        }
        self.pace.claimed(wanted.source, found.ids, claimed, now);
        self.wants.found(wanted.source, found);
        if let Some(mean) = records.iter().map(|record| record.size()).sum::<usize>().checked_div(claimed) {
            self.mean_bytes = mean;
            self.most_records = self.most_records.saturating_add(self.most_records / 4 + 1);
            self.signals.push(Signal::Fetched { records: claimed });
            self.renew_at.get_or_insert(now + renew_after(self.lease));
        }
        for record in records {
            let entry = registry.entry(&record.delivery.handler, &record.delivery.record_type);
            self.take_in(record, entry, ownership, (began, crashes_of_a_suspect(crashes)));
        }
        if self.stopping {
            self.release_waiting();
        }
    }

    /// The next run of a kind.
    pub(crate) fn next_run(&mut self, calls: FreeCalls, now: Instant) -> Option<Run> {
        if self.stopping {
            return None;
        }
        self.waiting.next_run(calls, now)
    }

    fn end(&mut self, record: &Record, end: ClaimEnd) {
        let (id, event) = (record.delivery.id, Some(record.delivery.event_id));
        self.outcomes.push(ClaimOutcome { id, event, token: record.delivery.generation.0, end });
    }

    /// The outcomes of the next write, the oldest first. They wait a moment for runs under way.
    pub(crate) fn next_outcomes(&mut self, now: Instant) -> Option<Vec<ClaimOutcome>> {
        self.outcomes.next(self.limits.batch_size, self.waiting.is_running(), now)
    }

    /// Whether claims and writes of outcomes take turns. If the database has one writer, the two would only wait
    /// for each other. Beside other instances, records that are claimed ahead make their claims slower.
    pub(crate) fn are_in_turn(&self, one_writer: bool) -> bool {
        one_writer || self.pace.meets_others()
    }

    /// Whether what was claimed last still runs and its outcomes may come within a moment.
    pub(crate) fn settles_soon(&self, now: Instant) -> bool {
        self.waiting.is_running() && self.pace.settles_by().is_some_and(|by| now < by)
    }

    /// These outcomes are durable or belong to claims that have ended, except those of the refused records.
    pub(crate) fn settled(&mut self, outcomes: Vec<ClaimOutcome>, refused: &[RecordId], now: Instant) {
        for outcome in outcomes {
            let (id, token) = (outcome.id, outcome.token);
            match refused.contains(&id) && self.holds(id, token) && !self.stopping {
                true => self.outcomes.refuse(outcome, now),
                false => self.remove(id, token),
            }
        }
    }

    /// The records whose leases are to be renewed now, with the tokens of their claims.
    pub(crate) fn next_renewal(&mut self, now: Instant) -> Option<Vec<(RecordId, i64)>> {
        self.renew_at.filter(|at| *at <= now)?;
        self.renew_at = (!self.held.is_empty()).then(|| now + renew_after(self.lease));
        self.renew_at.map(|_| self.held.iter().map(|(id, held)| (*id, held.token)).collect())
    }

    /// The renewal has failed or is incomplete: the next one comes soon.
    pub(crate) fn renew_again(&mut self, now: Instant) {
        self.renew_at = self.renew_at.map(|_| now + ERROR_PAUSE);
    }

    /// These claims have ended: they are settled, or have newer owners. A record may have been settled and claimed again by
    /// this instance since: that claim has another token, and stays.
    ///
    /// Returns how many were still waiting for a call. The others may have been completed by this instance's own write,
    /// which reports them if they were lost.
    pub(crate) fn lost(&mut self, claims: impl Iterator<Item = (RecordId, i64)>) -> usize {
        let held = claims.filter(|(id, token)| self.holds(*id, *token));
        let records: Vec<RecordId> = held.map(|(id, _)| id).collect();
        let uncalled = self.waiting.remove(&records);
        for id in &records {
            self.suspects.end(*id);
        }
        for held in records.iter().filter_map(|id| self.held.remove(id)) {
            self.bytes = self.bytes.saturating_sub(held.bytes);
            held.is_lost.upgrade().inspect(|flag| flag.store(true, SeqCst));
        }
        uncalled
    }

    /// The lease has lapsed: other instances may have claimed the records. Known outcomes are still written,
    /// unless a newer claim has come.
    pub(crate) fn lapse(&mut self) {
        self.waiting.take_all().for_each(drop);
        self.held.clear();
        (self.bytes, self.renew_at, self.suspects) = (0, None, Suspects::new(self.suspects.max_crashes));
        self.wants.want_all();
    }

    /// Nothing more begins: records that wait are released.
    pub(crate) fn stop(&mut self) {
        if !std::mem::replace(&mut self.stopping, true) {
            self.release_waiting();
            // The last try: if an outcome is refused again, its record comes again after the lease.
            self.outcomes.retry_all();
        }
    }

    fn release_waiting(&mut self) {
        let waiting: Vec<Item> = self.waiting.take_all().collect();
        waiting.iter().for_each(|item| self.release(item));
    }

    fn release(&mut self, item: &Item) {
        self.end(&item.record, ClaimEnd::Release);
    }

    /// Whether nothing is held and nothing is to be written.
    pub(crate) fn is_empty(&self) -> bool {
        self.held.is_empty() && self.outcomes.is_empty()
    }

    pub(crate) fn has_refused(&self) -> bool {
        self.outcomes.has_refused()
    }

    /// The records in memory.
    pub(crate) fn held(&self) -> usize {
        self.held.len()
    }

    pub(crate) fn take_signals(&mut self) -> Vec<Signal> {
        std::mem::take(&mut self.signals)
    }

    /// When to call `fire`.
    pub(crate) fn next_timer(&self, now: Instant) -> Instant {
        let start = self.waiting.next_start(now);
        let write = self.outcomes.next_write(self.limits.batch_size).filter(|at| *at > now);
        let settled = self.pace.settles_by().filter(|at| *at > now);
        // A renewal whose time has come waits for the end of the one under way.
        let renew = self.renew_at.filter(|at| *at > now);
        let others = [renew, start, self.outcomes.next_retry(), write, settled].into_iter().flatten();
        others.fold(self.wants.next_timer(now), Instant::min)
    }

    /// Takes the timers whose time has come.
    pub(crate) fn fire(&mut self, now: Instant) {
        self.wants.fire(now);
        let held = &self.held;
        let holds = |id, token| held.get(&id).is_some_and(|held| held.token == token);
        self.outcomes.retry(now, |outcome| holds(outcome.id, outcome.token));
    }

    fn holds(&self, id: RecordId, token: i64) -> bool {
        self.held.get(&id).is_some_and(|held| held.token == token)
    }

    fn remove(&mut self, id: RecordId, token: i64) {
        if self.holds(id, token)
            && let Some(held) = self.held.remove(&id)
        {
            self.bytes = self.bytes.saturating_sub(held.bytes);
            self.outcomes.end(id);
            if self.suspects.end(id) {
                self.wants.want_suspect();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::{
        delivery::{fixtures, outcome::Outcome},
        model::instance::Generation,
        rules::claim::Reading,
    };

    fn claims(config: &DeliveryConfig) -> Claims {
        Claims::new(InstanceId::generate(), config, fixtures::shares(), Instant::now())
    }

    /// The answer of a database with these pending records.
    fn answer(wanted: &Wanted, pending: &mut Vec<Record>) -> Claimed {
        let is_read = |record: &Record| match wanted.source {
            Source::Due
            | Source::DueFrom(_)
            | Source::Suspect
            | Source::SuspectsBelow(_)
            | Source::Record(_) => false,
            Source::Pending(Reading::Index { from }) => record.delivery.partition >= from,
            Source::Pending(Reading::Ids { from }) => record.delivery.id >= from,
        };
        let (mut found, mut rest): (Vec<_>, Vec<_>) = pending.drain(..).partition(is_read);
        match wanted.source {
            Source::Pending(Reading::Index { .. }) => {
                found.sort_by_key(|record| (record.delivery.partition, record.delivery.id));
            }
            _ => found.sort_by_key(|record| record.delivery.id),
        }
        rest.extend(found.split_off(found.len().min(wanted.limit)));
        *pending = rest;
        found.iter_mut().for_each(|record| record.delivery.generation = Generation(1));
        let (selected, is_full) = (found.len(), found.len() >= wanted.limit);
        Claimed {
            selected,
            is_full,
            records: found.into_iter().map(Arc::new).collect(),
            ..Claimed::default()
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(48) })]

        /// Every record is claimed, run and given back or completed, once, within the limits of memory.
        #[test]
        fn every_record_is_claimed_and_ends_once(
            count in 0_i64..300,
            batch in 1_usize..40,
            stops_after in 0_usize..60,
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
            runtime.unwrap().block_on(async {
                let config =
                    DeliveryConfig { batch_size: batch, max_in_flight: 2 * batch, ..DeliveryConfig::default() };
                let (registry, ownership) = (fixtures::registry(|_| Ok(())), fixtures::owning_all());
                let mut pending: Vec<Record> =
                    (1..=count).map(|id| fixtures::record(id, &format!("key-{}", id % 50))).collect();
                let (mut claims, mut ended) = (claims(&config), BTreeSet::new());
                for turn in 0.. {
                    let now = Instant::now();
                    if turn == stops_after {
                        claims.stop();
                    }
                    let wanted = claims.next_claim(1, now);
                    if let Some(wanted) = &wanted {
                        let claimed = answer(wanted, &mut pending);
                        claims.admit(wanted, claimed, (&registry, &ownership), (Duration::ZERO, now));
                    }
                    prop_assert!(claims.held() <= 2 * batch);
                    while let Some(mut run) = claims.next_run(fixtures::PLAIN, now) {
                        run.lanes.iter_mut().for_each(|lane| {
                            lane.end(Outcome::Completed);
                        });
                        claims.complete_run(Run { goes_on: false, ..run }, now);
                    }
                    let outcomes = claims.next_outcomes(now);
                    let wrote = outcomes.is_some();
                    for outcome in outcomes.iter().flatten() {
                        prop_assert!(ended.insert(outcome.id), "{} has ended before", outcome.id);
                    }
                    claims.settled(outcomes.unwrap_or_default(), &[], now);
                    if wanted.is_none() && !wrote {
                        break;
                    }
                }
                prop_assert!(claims.is_empty());
                prop_assert_eq!(ended.len() + pending.len(), count as usize);
                prop_assert!(claims.stopping || pending.is_empty());
                prop_assert_eq!(ownership.permits_out(), 0);
                Ok(())
            })?;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_claim_that_found_more_than_it_updated_is_told() {
        let (registry, ownership) = (fixtures::registry(|_| Ok(())), fixtures::owning_all());
        let (mut claims, now) = (claims(&DeliveryConfig::default()), Instant::now());
        let mut differ = |selected| {
            claims.want();
            let wanted = claims.next_claim(1, now).unwrap();
            let records = vec![fixtures::record(1, "a").into(), fixtures::record(2, "b").into()];
            let claimed = Claimed { records, selected, ..Claimed::default() };
            claims.admit(&wanted, claimed, (&registry, &ownership), (Duration::ZERO, now));
            claims.take_signals().into_iter().find_map(|signal| match signal {
                Signal::ClaimsDiffer { selected, claimed } => Some((selected, claimed)),
                _ => None,
            })
        };
        assert_eq!((differ(2), differ(3)), (None, Some((3, 2))));
    }

    /// A commit after the claim was sent is not in its answer.
    #[tokio::test(start_paused = true)]
    async fn what_is_wanted_while_a_claim_is_under_way_is_claimed_after_it() {
        let (registry, ownership) = (fixtures::registry(|_| Ok(())), fixtures::owning_all());
        let (mut claims, now) = (claims(&DeliveryConfig::default()), Instant::now());
        let claim = |claims: &mut Claims, woken: bool| {
            let wanted = claims.next_claim(1, now)?;
            if woken {
                claims.want();
            }
            claims.admit(&wanted, Claimed::default(), (&registry, &ownership), (Duration::ZERO, now));
            Some(())
        };
        while claim(&mut claims, false).is_some() {}
        claims.want();
        assert!(claim(&mut claims, true).is_some());
        assert!(claim(&mut claims, false).is_some(), "it was woken meanwhile");
        assert!(claim(&mut claims, false).is_none());
    }

    /// What another owner has is not called, and takes no memory. Its suspicion is that owner's concern.
    /// In turns, the next claim waits for the outcomes of what runs, but not for long.
    #[tokio::test(start_paused = true)]
    async fn outcomes_that_come_soon_are_written_before_the_next_claim() {
        let (registry, ownership) = (fixtures::registry(|_| Ok(())), fixtures::owning_all());
        let (mut claims, now) = (claims(&DeliveryConfig::default()), Instant::now());
        assert!(claims.are_in_turn(true) && !claims.are_in_turn(false) && !claims.settles_soon(now));
        let mut pending = vec![fixtures::record(5, "a"), fixtures::record(9, "b")];
        let mut wanted = claims.next_claim(1, now).unwrap();
        wanted.source = Source::Pending(Reading::Ids { from: 5 });
        let claimed = answer(&wanted, &mut pending);
        claims.admit(&wanted, claimed, (&registry, &ownership), (Duration::ZERO, now));
        assert!(claims.are_in_turn(false), "others have claimed what is between");
        let (one, two) =
            (claims.next_run(fixtures::PLAIN, now).unwrap(), claims.next_run(fixtures::PLAIN, now).unwrap());
        let complete_run = |claims: &mut Claims, mut run: Run| {
            run.lanes.iter_mut().for_each(|lane| {
                lane.end(Outcome::Completed);
            });
            claims.complete_run(Run { goes_on: false, ..run }, now);
        };
        complete_run(&mut claims, one);
        assert!(claims.settles_soon(now) && claims.next_outcomes(now).is_none(), "the other one still runs");
        let later = now + Duration::from_millis(2);
        assert!(claims.next_timer(now) <= later && !claims.settles_soon(later));
        complete_run(&mut claims, two);
        assert!(!claims.settles_soon(now));
        assert_eq!(claims.next_outcomes(now).map(|outcomes| outcomes.len()), Some(2));
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_renewal_has_lost_is_not_called() {
        let (registry, ownership) = (fixtures::registry(|_| Ok(())), fixtures::owning_all());
        let (mut claims, now) = (claims(&DeliveryConfig::default()), Instant::now());
        let wanted = claims.next_claim(1, now).unwrap();
        let records = vec![fixtures::record(1, "a").into(), fixtures::record(2, "a").into()];
        let claimed = Claimed { selected: 2, records, ..Claimed::default() };
        claims.admit(&wanted, claimed, (&registry, &ownership), (Duration::ZERO, now));
        let token = fixtures::record(1, "a").delivery.generation.0;
        assert_eq!(claims.lost([(1, token - 1)].into_iter()), 0, "a claim before this one has ended");
        assert_eq!(claims.lost([(1, token), (7, token)].into_iter()), 1);
        assert_eq!(claims.held(), 1);
        let left = claims.next_run(fixtures::PLAIN, now).unwrap();
        assert_eq!(left.lanes[0].items[0].0.id(), 2);
        assert!(left.lanes[0].items[0].0.permit.may_start());
        claims.lost([(2, token)].into_iter());
        assert!(!left.lanes[0].items[0].0.permit.may_start(), "its run may still bisect a transaction");
        assert!(claims.next_run(fixtures::PLAIN, now).is_none());
    }

    /// A timer that had passed would fire again and again until the database has answered.
    #[tokio::test(start_paused = true)]
    async fn the_next_renewal_waits_for_the_one_under_way() {
        let (registry, ownership) = (fixtures::registry(|_| Ok(())), fixtures::owning_all());
        let config = DeliveryConfig { poll_interval: Duration::from_secs(60), ..DeliveryConfig::default() };
        let (mut claims, now) = (claims(&config), Instant::now());
        claims.fire(now);
        let wanted = claims.next_claim(1, now).unwrap();
        let claimed =
            Claimed { selected: 1, records: vec![fixtures::record(1, "a").into()], ..Claimed::default() };
        claims.admit(&wanted, claimed, (&registry, &ownership), (Duration::ZERO, now));
        let renewal = now + renew_after(config.claim_lease);
        assert_eq!(claims.next_timer(now + Duration::from_secs(1)), renewal);
        let token = fixtures::record(1, "a").delivery.generation.0;
        assert_eq!(claims.next_renewal(renewal), Some(vec![(1, token)]));
        let next = renewal + renew_after(config.claim_lease);
        assert_eq!(claims.next_timer(renewal), next);
        assert!(claims.next_timer(next) > next, "it is still under way");
        assert_eq!(claims.next_renewal(next), Some(vec![(1, token)]), "it has ended");
    }

    /// A suspect is alone before its last crash, and one that is spent is not called.
    #[tokio::test(start_paused = true)]
    async fn a_suspect_is_alone_and_is_given_up_in_time() {
        let (registry, ownership) = (fixtures::registry(|_| Ok(())), fixtures::owning_all());
        let (mut claims, now) = (claims(&DeliveryConfig::default()), Instant::now());
        claims.fire(now);
        for crashes in [4, 5] {
            let mut sources = Vec::new();
            while let Some(wanted) = claims.next_claim(1, now) {
                sources.push(wanted.source);
                let records = match wanted.source {
                    Source::Suspect => vec![fixtures::record(i64::from(crashes), "a").into()],
                    _ => Vec::new(),
                };
                let claimed = Claimed { selected: records.len(), records, crashes, ..Claimed::default() };
                claims.admit(&wanted, claimed, (&registry, &ownership), (Duration::ZERO, now));
                claims.wants.want_suspect();
                if !claims.suspects.is_empty() {
                    break;
                }
            }
            assert!(sources.contains(&Source::Suspect));
            assert!(
                claims.next_claim(1, now).is_none_or(|wanted| !matches!(
                    wanted.source,
                    Source::Suspect | Source::SuspectsBelow(_)
                ))
            );
            assert_eq!(claims.next_run(fixtures::PLAIN, now).is_some(), crashes == 4);
            let id = i64::from(crashes);
            match claims.next_outcomes(now) {
                None => claims.remove(id, fixtures::record(id, "a").delivery.generation.0),
                Some(outcomes) => {
                    assert!(matches!(outcomes[0].end, ClaimEnd::Fail { counted: true, .. }));
                    claims.settled(outcomes, &[], now);
                }
            }
            assert!(claims.suspects.is_empty());
        }
    }

    /// A lapse clears the claims. What has ended before is written nevertheless.
    #[tokio::test(start_paused = true)]
    async fn a_lapse_clears_what_was_claimed() {
        let (registry, ownership) = (fixtures::registry(|_| Ok(())), fixtures::owning_all());
        let (mut claims, now) = (claims(&DeliveryConfig::default()), Instant::now());
        let wanted = claims.next_claim(1, now).unwrap();
        let records = (1..=3).map(|id| Arc::new(fixtures::record(id, "a"))).collect();
        let claimed = Claimed { selected: 3, records, ..Claimed::default() };
        claims.admit(&wanted, claimed, (&registry, &ownership), (Duration::ZERO, now));
        let [done, untried] = [0, 1].map(|_| claims.next_run(fixtures::PLAIN, now).unwrap());
        claims.lapse();
        assert_eq!((claims.held(), claims.next_run(fixtures::PLAIN, now).is_none()), (0, true));
        for (mut run, outcome) in [(done, Outcome::Completed), (untried, Outcome::Untried)] {
            run.lanes[0].items[0].1 = outcome;
            claims.complete_run(Run { goes_on: false, ..run }, now);
        }
        assert_eq!(claims.next_outcomes(now).map(|outcomes| outcomes.len()), Some(1));
        assert!(
            claims.next_run(fixtures::PLAIN, now).is_none(),
            "what was not tried is not run without a claim"
        );
    }

    /// As on a link that is too slow to carry more than 20 of its payloads within the timeout of a call.
    #[tokio::test(start_paused = true)]
    async fn claims_that_keep_failing_get_smaller_and_grow_again() {
        let config = DeliveryConfig::default();
        let (registry, ownership) = (fixtures::registry(|_| Ok(())), fixtures::owning_all());
        let mut pending = Vec::from_iter((1..=2_000).map(|id| fixtures::record(id, &format!("key-{id}"))));
        let (mut claims, mut limits) = (claims(&config), Vec::new());
        for _ in 0..30 {
            tokio::time::advance(ERROR_PAUSE).await;
            let now = Instant::now();
            claims.want();
            let Some(wanted) = claims.next_claim(1, now) else { break };
            if limits.is_empty() && wanted.limit > 20 {
                claims.claim_failed(&wanted, now);
            } else {
                limits.push(wanted.limit);
                claims.admit(
                    &wanted,
                    answer(&wanted, &mut pending),
                    (&registry, &ownership),
                    (Duration::ZERO, now),
                );
            }
        }
        assert!(
            limits.first().is_some_and(|first| limits.iter().any(|limit| *limit > 2 * first)),
            "{limits:?}"
        );
    }
}
