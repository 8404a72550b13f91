//! Which partitions this instance owns. The cluster subsystem grants and drains them, and delivery takes permits for their
//! records.
//!
//! A permit goes with a record from the fetch until its outcome is durable: a partition is drained exactly
//! when it has no permits. The lease is one deadline for all partitions. When it passes, every permit becomes
//! invalid without a message.

mod permit;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use crossbeam_utils::CachePadded;
use tokio::sync::Notify;

pub(crate) use self::permit::{Permit, Ticket};
use crate::{
    model::instance::Generation,
    partition::{PARTITION_COUNT, Partition, PartitionSet},
    rules::cluster::{handover::Handlers, lease},
    support::{clock::Clock, wake::Wake},
};

/// The largest lead of the wall clock over the monotonic clock since a heartbeat. With a larger lead, the
/// process was stopped meanwhile.
const JUMP_TOLERANCE: Duration = Duration::from_millis(500);

/// What the lease allows of calls that have started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Calls {
    Run,
    /// Only the short lease of early takeover has lapsed, and the instance may yet be confirmed as the owner.
    Suspended,
    Cancelled,
}

/// The partitions and the lease of this instance.
#[derive(Clone)]
pub(crate) struct Ownership(Arc<Shared>);

/// The parts are padded: tasks on all threads read the lease and the owners before each call, while the
/// dispatcher counts permits for each record.
struct Shared {
    clock: Clock,
    lease: CachePadded<Lease>,
    slots: CachePadded<[Slot; PARTITION_COUNT]>,
    /// The number of permits per partition. Raised by `permit`, lowered when a permit is dropped.
    permits: CachePadded<[AtomicU32; PARTITION_COUNT]>,
    returned: Notify,
    changed: Wake,
}

#[derive(Default)]
struct Lease {
    /// The end of the lease, in microseconds on the clock; 0 without a lease. Set by `renew` and `lose`.
    trusted_until: AtomicU64,
    /// No call starts after this time, which is `u64::MAX` unless a session lock is declared. Set by `limit`.
    limit: AtomicU64,
    /// Whether running calls are to be suspended because of the limit. Set by `revoke`, cleared by `limit`.
    revoked: AtomicBool,
    /// Whether transactional calls are then suspended too, instead of cancelled.
    keeps_transactions: AtomicBool,
    /// Both clocks at the last renewal, in microseconds. Set by `renew`.
    wall_at: AtomicU64,
    clock_at: AtomicU64,
}

#[derive(Default)]
struct Slot {
    /// The generation of the claim, at least 1; 0 if the partition is not owned. Set by `grant` and `clear`.
    generation: AtomicI64,
    draining: AtomicBool,
    /// Since when another instance may be waiting for it, in microseconds on the clock; 0 if none is. Set by `hand_over`.
    wanted_since: AtomicU64,
    /// The handlers that may start no call meanwhile. Set by `bar`.
    barred: AtomicU64,
    /// The handlers that have left a fallback to the next owner. Set by `Permit::skip_fallback`.
    skipped: AtomicU64,
}

impl Slot {
    fn reopen(&self) {
        self.wanted_since.store(0, SeqCst);
        self.barred.store(0, SeqCst);
        self.skipped.store(0, SeqCst);
        self.draining.store(false, SeqCst);
    }

    fn wanted_since(&self) -> Option<Duration> {
        Some(Duration::from_micros(self.wanted_since.load(SeqCst))).filter(|since| !since.is_zero())
    }
}

impl Ownership {
    pub(crate) fn new(clock: Clock) -> Self {
        Self(Arc::new(Shared {
            clock,
            lease: CachePadded::new(Lease {
                trusted_until: AtomicU64::new(0),
                limit: AtomicU64::new(u64::MAX),
                revoked: AtomicBool::new(false),
                keeps_transactions: AtomicBool::new(false),
                wall_at: AtomicU64::new(clock.wall().as_micros() as u64),
                clock_at: AtomicU64::new(clock.now().as_micros() as u64),
            }),
            slots: CachePadded::new(std::array::from_fn(|_| Slot::default())),
            permits: CachePadded::new(std::array::from_fn(|_| AtomicU32::new(0))),
            returned: Notify::new(),
            changed: Wake::default(),
        }))
    }

    #[cfg(test)]
    pub(crate) fn clock(&self) -> Clock {
        self.0.clock
    }

    /// Wakes when partitions were granted, drained or cleared, or the lease was renewed after a lapse or
    /// lost.
    pub(crate) fn changed(&self) -> &Wake {
        &self.0.changed
    }

    /// Drains partitions, and tells the cluster, which releases those without permits.
    pub(crate) fn release(&self, partitions: PartitionSet) {
        if !partitions.is_empty() {
            self.drain(partitions);
            self.0.returned.notify_one();
        }
    }

    /// Another instance has been waiting for these partitions for at most this long. Idle ones are drained at once, and
    /// the others when delivery decides so.
    pub(crate) fn hand_over(&self, partitions: PartitionSet, waited: Duration) {
        // All partitions of a handover share the deadline of the first.
        let since = self.wanted_since().unwrap_or(self.0.clock.now().saturating_sub(waited));
        for partition in partitions.iter() {
            self.0.slots[partition.index()].wanted_since.store((since.as_micros() as u64).max(1), SeqCst);
        }
        self.drain(partitions.iter().filter(|partition| self.permits(*partition) == 0).collect());
    }

    fn wanted_since(&self) -> Option<Duration> {
        self.0.slots.iter().find_map(Slot::wanted_since)
    }

    /// The partitions that are to be handed over and are not draining yet, and since when on the clock.
    pub(crate) fn wanted(&self) -> Option<(PartitionSet, Duration)> {
        let since = self.wanted_since()?;
        let is_wanted =
            |of: &Partition| self.is_open(*of) && self.0.slots[of.index()].wanted_since().is_some();
        Some((PartitionSet::from_iter(Partition::all().filter(is_wanted)), since))
            .filter(|(wanted, _)| !wanted.is_empty())
    }

    /// Keeps exactly these handlers from starting calls in a partition. Returns those that were barred before.
    pub(crate) fn bar(&self, partition: Partition, handlers: Handlers) -> Handlers {
        self.0.slots[partition.index()].barred.swap(handlers, SeqCst)
    }

    /// The handlers that have left a fallback in this partition to the next owner.
    pub(crate) fn skipped(&self, partition: Partition) -> Handlers {
        self.0.slots[partition.index()].skipped.load(SeqCst)
    }

    /// Renews the lease after a heartbeat that was sent at `sent_at`.
    pub(crate) fn renew(&self, sent_at: Duration, stale_timeout: Duration) {
        let held = self.lease_holds();
        let until = lease::trusted_until(sent_at, stale_timeout).as_micros() as u64;
        // The wall clock is stored first: a reader between the two stores sees less wall time, not more.
        self.0.lease.wall_at.store(self.0.clock.wall().as_micros() as u64, SeqCst);
        self.0.lease.clock_at.store(self.0.clock.now().as_micros() as u64, SeqCst);
        self.0.lease.trusted_until.fetch_max(until, SeqCst);
        if !held {
            self.0.changed.notify();
        }
    }

    /// Ends the lease, because this instance was evicted or stops.
    pub(crate) fn lose(&self) {
        self.0.lease.trusted_until.store(0, SeqCst);
        self.0.changed.notify();
    }

    /// Lets calls start only until this time, whatever the heartbeats allow. `None` lifts the limit.
    pub(crate) fn limit(&self, until: Option<Duration>) {
        self.0.lease.revoked.store(false, SeqCst);
        let before = self.0.lease.limit.swap(until.map_or(u64::MAX, |at| at.as_micros() as u64), SeqCst);
        if Duration::from_micros(before) <= self.0.clock.now() {
            self.0.changed.notify();
        }
    }

    /// Starts no further call and suspends those that run, until the next `limit`. Returns whether records were in
    /// flight.
    pub(crate) fn revoke(&self, keeps_transactions: bool) -> bool {
        self.0.lease.keeps_transactions.store(keeps_transactions, SeqCst);
        self.0.lease.limit.store(0, SeqCst);
        let busy = self.permits_out() > 0;
        self.0.lease.revoked.store(busy, SeqCst);
        self.0.changed.notify();
        busy
    }

    pub(crate) fn keeps_transactions(&self) -> bool {
        self.0.lease.keeps_transactions.load(SeqCst)
    }

    /// Whether the heartbeats are recent enough, regardless of a limit.
    pub(crate) fn is_beating(&self) -> bool {
        self.0.beating_now().is_some()
    }

    /// What becomes of the calls that have started.
    pub(crate) fn calls(&self) -> Calls {
        match self.is_beating() {
            true if self.0.lease.revoked.load(SeqCst) => Calls::Suspended,
            true => Calls::Run,
            false => Calls::Cancelled,
        }
    }

    /// The time until the end of the lease.
    pub(crate) fn lease_left(&self) -> Duration {
        let until = Duration::from_micros(self.0.lease.trusted_until.load(SeqCst));
        until.saturating_sub(self.0.clock.now())
    }

    /// The time since the end of the lease.
    pub(crate) fn lapsed_for(&self) -> Duration {
        let until = Duration::from_micros(self.0.lease.trusted_until.load(SeqCst));
        self.0.clock.now().saturating_sub(until)
    }

    pub(crate) fn lease_holds(&self) -> bool {
        self.0.trusted_now().is_some()
    }

    /// Takes over the claims of this instance from the database. Returns the partitions whose claim is new.
    pub(crate) fn grant(&self, owned: &[(Partition, Generation)]) -> PartitionSet {
        let mut granted = PartitionSet::EMPTY;
        for (partition, generation) in owned {
            let slot = &self.0.slots[partition.index()];
            if slot.generation.swap(generation.0, SeqCst) != generation.0 {
                slot.reopen();
                granted.insert(*partition);
            }
        }
        if !granted.is_empty() {
            self.0.changed.notify();
        }
        granted
    }

    /// Drains partitions: no permit is given for them, and no new call starts under an old permit.
    pub(crate) fn drain(&self, partitions: PartitionSet) {
        for partition in partitions.iter() {
            self.0.slots[partition.index()].draining.store(true, SeqCst);
        }
        self.0.changed.notify();
    }

    /// The draining partitions without permits.
    pub(crate) fn drained(&self) -> PartitionSet {
        let idle = |partition: &Partition| {
            let slot = &self.0.slots[partition.index()];
            let draining = slot.generation.load(SeqCst) != 0 && slot.draining.load(SeqCst);
            draining && self.permits(*partition) == 0
        };
        Partition::all().filter(idle).collect()
    }

    /// Clears partitions after their release.
    pub(crate) fn clear(&self, partitions: PartitionSet) {
        for partition in partitions.iter() {
            let slot = &self.0.slots[partition.index()];
            slot.generation.store(0, SeqCst);
            slot.reopen();
        }
        // A view of the cluster that changes nothing is no reason to fetch.
        if !partitions.is_empty() {
            self.0.changed.notify();
        }
    }

    /// The owned partitions, draining or not, with or without a valid lease.
    pub(crate) fn held(&self) -> PartitionSet {
        Partition::all().filter(|partition| self.generation(*partition).is_some()).collect()
    }

    /// The partitions that may be worked on now: owned, not draining, and the lease holds.
    pub(crate) fn owned(&self) -> PartitionSet {
        if !self.lease_holds() {
            return PartitionSet::EMPTY;
        }
        Partition::all().filter(|partition| self.is_open(*partition)).collect()
    }

    pub(crate) fn is_open(&self, partition: Partition) -> bool {
        let slot = &self.0.slots[partition.index()];
        slot.generation.load(SeqCst) != 0 && !slot.draining.load(SeqCst)
    }

    pub(crate) fn generation(&self, partition: Partition) -> Option<Generation> {
        let generation = self.0.slots[partition.index()].generation.load(SeqCst);
        (generation != 0).then_some(Generation(generation))
    }

    /// A permit to work on one record of the partition. The lease is not checked here, but before each call.
    pub(crate) fn permit(&self, partition: Partition) -> Option<Permit> {
        let slot = &self.0.slots[partition.index()];
        self.0.permits[partition.index()].fetch_add(1, SeqCst);
        let generation = Generation(slot.generation.load(SeqCst));
        let permit = Permit::new(Arc::clone(&self.0), partition, generation);
        // The permit is counted before the partition is checked, so that either a drain sees the permit or
        // the permit sees the drain.
        (generation.0 != 0 && !slot.draining.load(SeqCst)).then_some(permit)
    }

    /// The number of permits of this partition.
    pub(crate) fn permits(&self, partition: Partition) -> usize {
        self.0.permits[partition.index()].load(SeqCst) as usize
    }

    /// The number of permits of all partitions.
    pub(crate) fn permits_out(&self) -> usize {
        self.0.permits.iter().map(|permits| permits.load(SeqCst) as usize).sum()
    }

    /// Returns after a permit was dropped. Cancel safe.
    pub(crate) async fn permit_returned(&self) {
        self.0.returned.notified().await;
    }
}

impl Shared {
    /// The time on the clock, if the lease holds now.
    fn trusted_now(&self) -> Option<Duration> {
        self.beating_now().filter(|now| *now < Duration::from_micros(self.lease.limit.load(SeqCst)))
    }

    fn beating_now(&self) -> Option<Duration> {
        let before =
            [&self.lease.wall_at, &self.lease.clock_at].map(|at| Duration::from_micros(at.load(SeqCst)));
        let now = self.clock.now();
        let until = Duration::from_micros(self.lease.trusted_until.load(SeqCst));
        let after = (self.clock.wall(), now);
        let holds = now < until && !lease::clocks_jumped((before[0], before[1]), after, JUMP_TOLERANCE);
        holds.then_some(now)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::support::clock::SetClock;

    const STALE: Duration = Duration::from_secs(10);

    fn owning_one() -> (Ownership, Partition) {
        owning_one_by(Clock::pausable())
    }

    fn owning_one_by(clock: Clock) -> (Ownership, Partition) {
        let ownership = Ownership::new(clock);
        let partition = Partition::of("a");
        ownership.grant(&[(partition, Generation(7))]);
        ownership.renew(ownership.clock().now(), STALE);
        (ownership, partition)
    }

    /// Whether calls may start after so much time on the clock and on the wall clock, in milliseconds.
    fn trusts_after(clock: u64, wall: i64) -> bool {
        const HOUR: Duration = Duration::from_secs(3_600);
        let set = Box::leak(Box::new(SetClock { wall: Mutex::new(HOUR), ..SetClock::default() }));
        let (ownership, partition) = owning_one_by(Clock::Set(set));
        let permit = ownership.permit(partition).unwrap();
        *set.now.lock().unwrap() += Duration::from_millis(clock);
        *set.wall.lock().unwrap() =
            Duration::from_millis(3_600_000_u64.checked_add_signed(wall).unwrap_or_default());
        permit.may_start()
    }

    #[test]
    fn a_wall_clock_that_is_set_back_prolongs_no_trust() {
        assert!(trusts_after(8_999, -3_000_000));
        assert!(!trusts_after(9_000, -3_000_000));
    }

    #[test]
    fn a_process_that_stood_still_trusts_nothing_though_its_clock_did_too() {
        assert!(trusts_after(1_000, 1_500));
        assert!(!trusts_after(1_000, 1_501));
    }

    #[tokio::test(start_paused = true)]
    async fn the_lease_lapses_by_itself_and_a_heartbeat_renews_it() {
        let (ownership, partition) = owning_one();
        let permit = ownership.permit(partition).unwrap();
        assert!(permit.may_start());
        tokio::time::advance(Duration::from_secs(9)).await;
        assert!(!permit.may_start(), "a tenth before the others may evict");
        assert!(ownership.owned().is_empty());
        ownership.renew(ownership.clock().now(), STALE);
        assert!(permit.may_start());
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_answer_to_an_early_heartbeat_does_not_prolong_trust() {
        let (ownership, partition) = owning_one();
        let sent_at = ownership.clock().now();
        tokio::time::advance(Duration::from_secs(8)).await;
        ownership.renew(sent_at, STALE);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(!ownership.permit(partition).unwrap().may_start());
    }

    #[tokio::test(start_paused = true)]
    async fn draining_waits_for_the_permits_and_gives_no_new_ones() {
        let (ownership, partition) = owning_one();
        let permit = ownership.permit(partition).unwrap();
        ownership.drain(PartitionSet::from_iter([partition]));
        assert!(ownership.permit(partition).is_none());
        assert!(!permit.may_start());
        assert!(ownership.drained().is_empty());
        drop(permit);
        ownership.permit_returned().await;
        assert!(ownership.drained().contains(partition));
    }

    #[tokio::test(start_paused = true)]
    async fn a_permit_of_an_older_generation_starts_nothing() {
        let (ownership, partition) = owning_one();
        let permit = ownership.permit(partition).unwrap();
        ownership.grant(&[(partition, Generation(9))]);
        assert!(!permit.may_start());
        assert_eq!(ownership.permit(partition).unwrap().generation(), Generation(9));
    }
}
