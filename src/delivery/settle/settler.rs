//! The settler: writes outcomes in batches and resolves each lost reply.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use tokio::time::Instant;

use crate::{
    delivery::{
        lock_probe::{Blocker, LockProbe},
        resolve::resolve,
        signals::NO_TEXT,
        work::{Batch, LaneId},
        writes::{AFTER_ERROR, SETTLE_LIMIT},
    },
    model::record::{Change, Delay, RecordId, Settlement},
    rules::batch_limit::BatchLimit,
    state::context::InstanceContext,
    store::{FenceRow, Ignored, Resolution, SPARE_ROWS, SettleError, Settled, Store, StoreError, WriteSet},
    telemetry::{Observers, Signal, TroubleCause},
};

/// The number of settles under one fence row before the next row takes its turn. Each turn fills pages of its own.
const TURN: u32 = 512;

/// Writes outcomes under one fence row at a time.
pub(crate) struct Settler {
    /// Where outcomes are written. Never changes.
    store: Arc<dyn Store>,
    /// Receives the signals. Never changes.
    observers: Observers,
    /// Learns of failed writes.
    context: InstanceContext,
    /// The fence row of the settler. Its counter moves on with each settle and each resolution.
    fence: FenceRow,
    /// The rows that wait for their turns. PostgreSQL looks through all versions of a row that an open snapshot
    /// keeps, so settles are spread over several rows.
    spares: VecDeque<FenceRow>,
    /// The settles that are left of the turn.
    left: u32,
    /// The most outcomes per transaction. Lowered when one times out.
    limit: BatchLimit,
    locks: LockProbe,
}

/// What became of one transaction.
enum Together {
    SettleResult(Settled),
    Refused,
    /// It was not written, because it has waited for a lock.
    Locked(Blocker),
    /// It was written, except for the records that the database has skipped.
    Partly(Settled, Vec<RecordId>),
    /// It has timed out and was not written. The limit is lower now.
    TooLarge,
}

/// The result of a batch.
#[derive(Default)]
pub(crate) struct SettleResult {
    /// `None` if nothing was stored.
    pub(crate) settled: Option<Settled>,
    /// The unwritable lanes, each with the index in the batch from which on its writes were not stored.
    pub(crate) unwritten: BTreeMap<LaneId, usize>,
}

impl SettleResult {
    fn add(&mut self, part: Settled) {
        self.settled = Some(self.settled.map_or(part, |earlier| both(&earlier, &part)));
    }

    /// Skips the lanes in which a write from index `next` on names a locked row, and marks the first such write of each.
    fn skip_locked(&mut self, batch: &mut Batch, next: usize, locked: &BTreeSet<RecordId>) {
        for (Settlement { id, change, .. }, origin) in
            batch.settlements.iter().zip(&mut batch.origins).skip(next)
        {
            let is_behind_locked = matches!(change, Change::Hold { behind } if locked.contains(behind));
            if !self.unwritten.contains_key(&origin.lane) {
                origin.is_locked = locked.contains(id) || is_behind_locked;
                self.unwritten.extend(origin.is_locked.then_some((origin.lane, next)));
            }
        }
    }
}

/// This instance has been evicted: no write of it is applied any more.
pub(crate) struct Evicted;

impl Settler {
    pub(crate) fn new(
        store: Arc<dyn Store>,
        observers: Observers,
        context: InstanceContext,
        fence: FenceRow,
        locks: LockProbe,
    ) -> Self {
        Self {
            store,
            observers,
            context,
            fence,
            spares: VecDeque::new(),
            left: TURN,
            limit: BatchLimit::default(),
            locks,
        }
    }

    /// Settles under these rows, too, by turns: those from this slot on.
    pub(crate) fn with_spares_from(mut self, slot: u32) -> Self {
        self.spares = (slot..slot + SPARE_ROWS).map(|slot| FenceRow { slot, ..self.fence }).collect();
        self
    }

    /// The write under the fence row is durable: its counter has moved on.
    fn moved(&mut self) {
        self.fence = self.fence.moved();
        self.left -= 1;
        if self.left == 0 {
            self.left = TURN;
            self.spares.push_back(self.fence);
            self.fence = self.spares.pop_front().unwrap_or(self.fence);
        }
    }

    /// Writes the batch, and tries again while the database is unreachable. Returns once each outcome is
    /// durable or unwritable. Errors: [`Evicted`], if the fence row is closed.
    pub(crate) async fn settle(&mut self, batch: &mut Batch) -> Result<SettleResult, Evicted> {
        let mut written = SettleResult::default();
        let (began, retries_locked) =
            (self.context.clock().now(), batch.origins.iter().any(|origin| origin.is_locked));
        if retries_locked || self.locks.expects_locks() {
            let set = WriteSet::of(&batch.settlements);
            written.skip_locked(batch, 0, &self.locks.find(&set).await);
        }
        // A refused write is found by halves. These are the ends of the halves that remain, the nearest last.
        let (mut next, mut ends) = (0, vec![batch.len()]);
        while let Some(&end) = ends.last() {
            let open = (next..end).filter(|at| !written.unwritten.contains_key(&batch.origins[*at].lane));
            let open = Vec::from_iter(open.take(self.limit.of(SETTLE_LIMIT)));
            let (Some(&first), Some(&last)) = (open.first(), open.last()) else {
                ends.pop();
                continue;
            };
            let mut part = Cow::Borrowed(&batch.settlements[first..=last]);
            if part.len() > open.len() {
                part = open.iter().map(|at| batch.settlements[*at].clone()).collect();
            }
            match self.settle_part(&part).await? {
                Together::SettleResult(settled) => {
                    written.add(settled);
                    next = last + 1;
                }
                // The later outcomes of such a lane may have been stored. Writing them again changes nothing.
                Together::Partly(settled, skipped) => {
                    written.add(settled);
                    for at in open.into_iter().filter(|at| skipped.contains(&batch.settlements[*at].id)) {
                        written.unwritten.entry(batch.origins[at].lane).or_insert(at);
                    }
                    next = last + 1;
                }
                Together::Locked(blocker) => {
                    let locked = self.ids_behind(blocker, &part, &batch.settlements[last + 1..]).await;
                    written.skip_locked(batch, next, &locked);
                }
                Together::Refused if first == last => {
                    written.unwritten.insert(batch.origins[first].lane, first);
                }
                Together::Refused => ends.push(open[open.len() / 2]),
                Together::TooLarge => {}
            }
        }
        if retries_locked {
            self.context.row_locks().retried(began, self.context.clock().now());
        }
        Ok(written)
    }

    /// If the database refuses a single outcome, its error text is replaced, which is the only content of a user.
    async fn settle_part(&mut self, settlements: &[Settlement]) -> Result<Together, Evicted> {
        match (self.settle_together(settlements).await?, settlements) {
            (Together::Refused, [one]) if without_text(one) != *one => {
                self.settle_together(&[without_text(one)]).await
            }
            (together, _) => Ok(together),
        }
    }

    /// Writes these outcomes in one transaction.
    async fn settle_together(&mut self, settlements: &[Settlement]) -> Result<Together, Evicted> {
        let (mut pause, first_try) = (AFTER_ERROR.first, Instant::now());
        loop {
            let (began, on_the_clock) = (Instant::now(), self.context.clock().now());
            let error = match self.store.settle(self.fence, settlements).await {
                Ok(settled) => {
                    self.limit.written(settlements.len(), began.elapsed());
                    self.moved();
                    self.observers.emit(Signal::Settled { records: settled.applied + settled.held });
                    return Ok(Together::SettleResult(settled));
                }
                Err(SettleError::Ignored { settled, records }) => {
                    self.moved();
                    self.observers.emit(Signal::StoreFailed { call: "settle", error: Ignored.to_string() });
                    return Ok(Together::Partly(settled, records));
                }
                Err(SettleError::Fenced) => None,
                Err(SettleError::Store(error)) => Some(error),
            };
            let mut has_shrunk = false;
            if let Some(error) =
                error.as_ref().filter(|error| !self.locks.is_brief(error, first_try.elapsed()))
            {
                self.observers.emit(error.signal());
                self.context.call_failed((TroubleCause::Settles, None), on_the_clock, error);
                has_shrunk = error.timed_out && self.limit.shrink(settlements.len(), began.elapsed());
            }
            match self.resolve().await {
                Resolution::Closed => return Err(Evicted),
                // The numbers of applied holds and of lanes released in steps are unknown. No hold and every
                // lane are the safe answers.
                Resolution::Applied => {
                    self.moved();
                    let (applied, releasing) = (settlements.len(), settlements.len());
                    return Ok(Together::SettleResult(Settled { applied, releasing, ..Settled::default() }));
                }
                Resolution::NotApplied => self.fence = self.fence.invalidated(),
            }
            if let Some(error) = error.as_ref().filter(|error| error.may_be_locked()) {
                match self.find_blocker(&WriteSet::of(settlements), error).await {
                    Blocker::Rows(locked) if locked.is_empty() => {}
                    blocker => return Ok(Together::Locked(blocker)),
                }
            }
            if has_shrunk {
                return Ok(Together::TooLarge);
            }
            if error.as_ref().is_some_and(StoreError::is_refusal) {
                return Ok(Together::Refused);
            }
            tokio::time::sleep(pause).await;
            pause = AFTER_ERROR.after(pause);
        }
    }

    async fn find_blocker(&self, set: &WriteSet, error: &StoreError) -> Blocker {
        if !error.lock_timed_out {
            return Blocker::Rows(self.locks.find(set).await);
        }
        let blocker = self.locks.blocker_of(set).await;
        if matches!(blocker, Blocker::Lanes) {
            self.locks.met_locked_lanes();
        }
        blocker
    }

    /// The ids whose writes must wait after `part` has timed out. Each `later` part would otherwise cost a timeout too.
    async fn ids_behind(
        &self,
        blocker: Blocker,
        part: &[Settlement],
        later: &[Settlement],
    ) -> BTreeSet<RecordId> {
        match blocker {
            Blocker::Rows(locked) => &locked | &self.locks.find(&WriteSet::of(later)).await,
            Blocker::Lanes => BTreeSet::from_iter(WriteSet::of(part.iter().chain(later)).stops),
        }
    }

    async fn resolve(&self) -> Resolution {
        let mut began = self.context.clock().now();
        let failed = |error: &StoreError| {
            self.context.call_failed((TroubleCause::Settles, None), began, error);
            began = self.context.clock().now();
        };
        resolve(&*self.store, &self.observers, self.fence, failed).await
    }
}

fn without_text(settlement: &Settlement) -> Settlement {
    let mut settlement = settlement.clone();
    if let Change::Delay { delay: Delay { error, .. }, .. }
    | Change::Fail { error, .. }
    | Change::CompleteUndelivered { error: Some(error), .. } = &mut settlement.change
    {
        NO_TEXT.clone_into(error);
    }
    settlement
}

/// The results of two settles as one. Their transactions have no number in common.
fn both(one: &Settled, two: &Settled) -> Settled {
    Settled {
        applied: one.applied + two.applied,
        held: one.held + two.held,
        releasing: one.releasing + two.releasing,
        xid: None,
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Mutex, time::Duration};

    use super::*;
    use crate::{
        delivery::{fixtures, work::Origin},
        memory::{Fault, MemoryPool},
        model::{instance::InstanceId, record::Due},
        rules::fetch::horizon::Server,
        store::NewInstance,
        telemetry::Observer,
    };

    /// Counts the records of each settle.
    #[derive(Default)]
    struct Told(Mutex<Vec<usize>>);

    impl Observer for Told {
        fn on(&self, signal: &Signal) {
            if let Signal::Settled { records } = signal {
                self.0.lock().unwrap().push(*records);
            }
        }
    }

    /// A settler on a database with two records, 1 and 2.
    async fn settler(pool: &MemoryPool) -> (Settler, Arc<Told>) {
        fixtures::schedule(pool, &[Due::Now, Due::Now]).await;
        let (store, me, told) = (fixtures::store(pool), InstanceId::generate(), Arc::new(Told::default()));
        let (name, version) = (String::new(), String::new());
        store.join(&NewInstance { id: me, name, version, fence_rows: 1 + SPARE_ROWS }).await.unwrap();
        let observers = Observers::new(vec![Arc::<Told>::clone(&told)]);
        let locks = fixtures::lock_probe(&store);
        (
            Settler::new(
                store,
                observers,
                fixtures::instance(&fixtures::owning_all()),
                FenceRow::of_settler(me, Server::default()),
                locks,
            ),
            told,
        )
    }

    fn settlements() -> Batch {
        let stop = Change::Delay { delay: Delay::retry(Duration::ZERO, String::new(), true), stop: true };
        let of = |id, change| Settlement { id, event: None, failures: 0, change };
        let origin = || Origin { lane: LaneId(0), permit: None, is_locked: false };
        Batch {
            settlements: vec![of(1, stop), of(2, Change::Hold { behind: 1 })],
            origins: vec![origin(), origin()],
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_written_is_told_of() {
        let (mut settler, told) = settler(&MemoryPool::new()).await;
        let written = settler.settle(&mut settlements()).await.ok().unwrap();
        assert_eq!(written.settled.map(|settled| (settled.applied, settled.held)), Some((1, 1)));
        assert_eq!(*told.0.lock().unwrap(), [2]);
    }

    /// No hold, and every lane released in steps, are the answers after which nothing is passed over.
    #[tokio::test(start_paused = true)]
    async fn after_a_lost_reply_all_is_applied_and_whatever_can_be_is_looked_for() {
        let pool = MemoryPool::new();
        let (mut settler, _) = settler(&pool).await;
        pool.fail_next("settle", 1, Fault::LostReply);
        let settled = settler.settle(&mut settlements()).await.ok().unwrap().settled.unwrap();
        assert_eq!((settled.applied, settled.held, settled.releasing), (2, 0, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_tried_again_at_growing_distances() {
        let pool = MemoryPool::new();
        let (mut settler, _) = settler(&pool).await;
        pool.fail_next("settle", 10, Fault::NotApplied);
        let began = Instant::now();
        assert!(settler.settle(&mut settlements()).await.is_ok());
        // 10 ms, 20, 40 and so on, and no more than 2 s each.
        assert_eq!(began.elapsed(), Duration::from_millis(10 * ((1 << 8) - 1) + 2 * 2_000));
    }

    #[tokio::test(start_paused = true)]
    async fn settles_are_spread_over_the_rows_that_the_join_has_made() {
        let pool = MemoryPool::new();
        let (mut settler, _) = settler(&pool).await;
        settler = settler.with_spares_from(1);
        let mut turns = vec![0; SPARE_ROWS as usize + 1];
        for number in 0..TURN * (SPARE_ROWS + 1) * 2 {
            turns[settler.fence.slot as usize] += 1;
            if number % 1_000 == 0 {
                pool.fail_next(
                    "settle",
                    1,
                    if number % 2_000 == 0 { Fault::LostReply } else { Fault::NotApplied },
                );
            }
            assert!(settler.settle(&mut settlements()).await.is_ok(), "settle {number}");
        }
        assert_eq!(turns, vec![TURN * 2; SPARE_ROWS as usize + 1]);
    }

    #[test]
    fn two_settles_count_as_one() {
        let settled = |applied, held, releasing| Settled { applied, held, releasing, xid: None };
        let sum = both(&settled(1, 20, 300), &settled(4, 50, 600));
        assert_eq!((sum.applied, sum.held, sum.releasing), (5, 70, 900));
        assert_eq!(sum.xid, None);
    }

    #[test]
    fn an_outcome_without_its_text_is_the_same_outcome() {
        let settlement = |change| Settlement { id: 1, event: None, failures: 2, change };
        assert_eq!(without_text(&settlement(Change::Complete)), settlement(Change::Complete));
        let retry = |error: &str| Change::Delay {
            delay: Delay::retry(Duration::ZERO, error.to_owned(), true),
            stop: true,
        };
        assert_eq!(without_text(&settlement(retry("\0"))), settlement(retry(NO_TEXT)));
    }
}
