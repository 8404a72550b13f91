//! The budget of the next fetch: memory is shared so that slow lanes do not take all of it.
//!
//! When memory stays full, long queues are cut and their partitions become *hot*. Other fetches leave a hot partition
//! out. It is fetched by itself whenever half of its share is used up, until it has no more. [`HotHandlers`] are treated
//! alike. The lookahead finds what such backlogs still hide.

use std::time::Duration;

use tokio::time::Instant;

use super::{hot_handlers::HotHandlers, sizing::Sizing};
use crate::{
    delivery::{config::DeliveryConfig, work::InMemory},
    model::name::Name,
    partition::{Partition, PartitionSet},
    rules::pacing::FetchLimits,
    state::ownership::Ownership,
    store::Handlers,
};

/// The part of memory that one lane may keep after a cut: one of this many.
const SHARES: usize = 16;
/// However much hot handlers have, a fetch of the others waits until a batch divided by this number fits.
const LEAST_FETCH: usize = 16;
/// The least time between two fetches of a partition where a lane is released in steps, for the sake of its
/// other lanes. All other partitions wait for each such fetch.
const BETWEEN_STEPS: Duration = Duration::from_millis(100);

/// What the next fetch may bring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FetchBudget {
    pub(crate) partitions: PartitionSet,
    pub(crate) handlers: Handlers,
    pub(crate) limit: usize,
}

/// What to do next, as the memory allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FetchStep {
    FetchAll(FetchBudget),
    FetchPart(FetchBudget),
    /// Cut queues of at least this many records to half of it. If there are none, cut a handler. Then ask again.
    CutQueues(usize),
    /// Begin no fetch now.
    Wait,
}

/// Where records wait in the table because of the records before them.
pub(crate) struct Blocked {
    /// Whether memory is too full for a fetch of all partitions that is wanted.
    pub(crate) is_full: bool,
    pub(crate) hot: PartitionSet,
    /// The first members of the hot groups.
    pub(crate) hot_handlers: Vec<Name>,
    /// The most records that a lookahead may bring.
    pub(crate) limit: usize,
    /// The places of memory that are free.
    pub(crate) free: usize,
}

/// Decides how memory is shared.
pub(super) struct Budget {
    pub(super) sizing: Sizing,
    /// Since when memory has been too full for a fetch. Set and cleared by `next_step`.
    full_since: Option<Instant>,
    /// Partitions that are fetched by themselves. Added by `cut` and `releasing`, removed by `cool` and
    /// `close`.
    hot: PartitionSet,
    /// Hot partitions whose last fetch brought no record that was admitted. Added by `exhausted`, cleared by
    /// `news`.
    exhausted: PartitionSet,
    /// Partitions with a lane that is released in steps, whose last fetch brought all that the last step
    /// returned. Added by `cool`. Removed at the next step, or by `fire` if there is news and `news_from` has
    /// come.
    between_steps: PartitionSet,
    /// When news of partitions in `between_steps` counts again. Set by `cool`.
    news_from: Instant,
    /// Whether there is news of partitions in `between_steps` that does not count yet. Set by `news`, cleared
    /// by `fire`.
    has_early_news: bool,
    /// Hot partitions with a released lane: their next fetch does not wait until their share is used up.
    /// Added by `released` and `releasing`, removed by `next_step`.
    released: PartitionSet,
    /// Handlers that are fetched by themselves.
    handlers: HotHandlers,
    /// Whether the last fetch was of a part. Parts can stay hungry indefinitely, so they take turns with the rest.
    was_part: bool,
    /// The last partition that was fetched by itself. Hot partitions take turns too, or the lowest would starve the others.
    last_hot: Option<Partition>,
}

impl Budget {
    pub(super) fn new(config: DeliveryConfig, now: Instant) -> Self {
        Self {
            sizing: Sizing::new(&config),
            handlers: HotHandlers::new(config.memory().max_in_flight),
            full_since: None,
            was_part: false,
            last_hot: None,
            hot: PartitionSet::EMPTY,
            exhausted: PartitionSet::EMPTY,
            between_steps: PartitionSet::EMPTY,
            news_from: now,
            has_early_news: false,
            released: PartitionSet::EMPTY,
        }
    }

    /// There is news: records that could not be admitted may be admitted now.
    pub(super) fn news(&mut self) {
        self.handlers.news();
        self.exhausted = PartitionSet::EMPTY;
        self.has_early_news = !self.between_steps.is_empty();
    }

    /// When early news counts, if there is any.
    pub(super) fn next_news(&self) -> Option<Instant> {
        self.has_early_news.then_some(self.news_from)
    }

    /// If the time of early news has come, lets it count.
    pub(super) fn fire(&mut self, now: Instant) {
        if self.next_news().is_some_and(|at| at <= now) {
            (self.between_steps, self.has_early_news) = (PartitionSet::EMPTY, false);
        }
    }

    /// A step has ended in these partitions, or a stop has changed: their next fetch brings something.
    pub(super) fn stops_change(&mut self, partitions: PartitionSet) {
        self.between_steps = self.between_steps.without(partitions);
    }

    /// A lane was released in these partitions.
    pub(super) fn released(&mut self, partitions: PartitionSet) {
        self.released = self.released.union(partitions);
        self.exhausted = self.exhausted.without(partitions);
        self.between_steps = self.between_steps.without(partitions);
    }

    /// Lanes are released in steps in these partitions. This makes the partitions hot, because the ids of
    /// returned records are far below all others. Returns whether a partition has become hot.
    pub(super) fn releasing(&mut self, partitions: PartitionSet) -> bool {
        let new = partitions.without(self.hot);
        self.hot = self.hot.union(new);
        self.released = self.released.union(new);
        !new.is_empty()
    }

    /// A hot handler has its own share, and the fetches of all partitions bring nothing for it.
    pub(super) fn leave_room(&mut self, is_contended: bool) {
        self.sizing.leaves_half = is_contended && self.handlers.ids().is_empty();
    }

    /// Queues were cut in these partitions.
    pub(super) fn cut(&mut self, partitions: PartitionSet) {
        self.hot = self.hot.union(partitions);
    }

    /// If handlers fill memory, makes so many of them hot that one has more than its share. `handlers` has the
    /// number and the id of each handler, `in_memory` the places of a handler by number. Returns the numbers of
    /// the handlers that are to be cut, and to how many records each.
    pub(super) fn cut_handlers<'a>(
        &mut self,
        handlers: impl Iterator<Item = (usize, &'a str)>,
        in_memory: impl Fn(usize) -> usize,
        now: Instant,
    ) -> (Vec<usize>, usize) {
        let handlers: Vec<_> = handlers.collect();
        loop {
            let added = self.handlers.add(handlers.iter().copied(), &in_memory, now);
            let over = self.handlers.over_share(&in_memory);
            // If the handler has less than its share, a further one fills memory, and both shares are smaller.
            if added.is_none() || !over.is_empty() {
                return (over, self.handlers.share());
            }
        }
    }

    /// A fetch of a part brought no record that was admitted.
    pub(super) fn exhausted(&mut self, partitions: PartitionSet, handlers: &Handlers) {
        self.handlers.exhausted(handlers);
        if *handlers == Handlers::Every {
            self.exhausted = self.exhausted.union(partitions);
        }
    }

    /// A fetch of these handlers has taken this time. Returns whether all hot handlers were given up.
    pub(super) fn walked(&mut self, handlers: &Handlers, took: Duration, now: Instant) -> bool {
        self.handlers.walked(handlers, took, now)
    }

    /// A fetch of one handler brought all that the handler has. Returns whether the handler was hot until
    /// now.
    pub(super) fn cool_handler(&mut self, handlers: &Handlers) -> bool {
        self.handlers.cool(handlers)
    }

    /// A fetch of these partitions by themselves brought all that they have. If a lane is released in steps,
    /// its partition stays hot, and the next fetch waits for the next step. Returns whether a partition is no
    /// longer hot.
    pub(super) fn cool(&mut self, partitions: PartitionSet, releasing: PartitionSet, now: Instant) -> bool {
        let releasing = partitions.without(partitions.without(releasing));
        self.between_steps = self.between_steps.union(releasing);
        self.news_from = now + BETWEEN_STEPS;
        let hot = self.hot.without(partitions.without(releasing));
        std::mem::replace(&mut self.hot, hot) != hot
    }

    /// Some partitions may not be owned any more: they are no longer hot.
    pub(super) fn close(&mut self, is_open: impl Fn(Partition) -> bool) {
        self.hot = self.hot.iter().filter(|partition| is_open(*partition)).collect();
    }

    /// What to fetch next. `of_handler` gives the places in memory of a handler by its number.
    pub(super) fn next_step(
        &mut self,
        in_memory: InMemory,
        of_handler: impl Fn(usize) -> usize,
        is_wanted: bool,
        ownership: &Ownership,
        now: Instant,
    ) -> FetchStep {
        self.sizing.follow(in_memory.records);
        let room = self.room_for_all(in_memory, &of_handler).filter(|_| is_wanted);
        if room.is_some() {
            self.full_since = None;
        }
        let all = room.and_then(|limit| unless_empty(self.common(ownership), self.handlers.others(), limit));
        let part =
            self.hungry_part(in_memory, of_handler, ownership).filter(|_| all.is_none() || !self.was_part);
        self.was_part = part.is_some();
        if let Some(part) = part.as_ref().filter(|part| part.handlers == Handlers::Every) {
            self.last_hot = part.partitions.iter().next();
        }
        if let Some(next) = part.or(all) {
            self.released = self.released.without(next.partitions);
            return if self.was_part { FetchStep::FetchPart(next) } else { FetchStep::FetchAll(next) };
        }
        if !is_wanted || room.is_some() {
            return FetchStep::Wait;
        }
        // Memory that is full of outcomes waits for the database, not for a slow lane.
        if self.sizing.waits_for_database(in_memory.records) {
            self.full_since = None;
        } else if now - *self.full_since.get_or_insert(now) >= self.sizing.busy_for() {
            self.full_since = None;
            self.sizing.shrink();
            return FetchStep::CutQueues(self.share());
        }
        FetchStep::Wait
    }

    fn hungry_part(
        &self,
        in_memory: InMemory,
        of_handler: impl Fn(usize) -> usize,
        ownership: &Ownership,
    ) -> Option<FetchBudget> {
        let fitting = |wanted| self.sizing.of_part(wanted, 1, in_memory);
        if let Some(partition) = self.hungry(self.share() / 2, ownership) {
            return unless_empty([partition].into_iter().collect(), Handlers::Every, fitting(self.share()));
        }
        let (handlers, wanted) = self.handlers.hungry(of_handler)?;
        unless_empty(self.common(ownership), handlers, fitting(wanted.min(self.sizing.limits().batch_size)))
    }

    /// Where records may be hidden by a backlog, if anywhere. The arguments are those of [`Budget::next_step`].
    pub(super) fn blocked(
        &self,
        in_memory: InMemory,
        of_handler: impl Fn(usize) -> usize,
        is_wanted: bool,
    ) -> Option<Blocked> {
        let is_full = is_wanted && self.room_for_all(in_memory, of_handler).is_none();
        let (hot, hot_handlers) = (self.hot, self.handlers.ids());
        let is_blocked = is_full || !hot.is_empty() || !hot_handlers.is_empty();
        let limit = self.sizing.of_part(self.share(), 0, in_memory);
        is_blocked.then(|| Blocked {
            is_full,
            hot,
            hot_handlers,
            limit,
            free: self.sizing.free_places(in_memory),
        })
    }

    /// The limit of a fetch of all partitions, if one is worthwhile now.
    fn room_for_all(&self, in_memory: InMemory, of_handler: impl Fn(usize) -> usize) -> Option<usize> {
        let FetchLimits { max_in_flight, max_in_flight_bytes, .. } = self.sizing.limits();
        let size = |in_memory| self.sizing.of_all(in_memory);
        let hot = self.handlers.in_memory(of_handler);
        // What hot handlers have may stay for long, so no more than this becomes free.
        let most = size(InMemory { records: hot, bytes: max_in_flight_bytes / max_in_flight.max(1) * hot });
        // A fetch of a few records costs as much as one of many, so it waits until half of what may come fits.
        let least = most.div_ceil(2).max(size(InMemory::default()) / LEAST_FETCH).max(1);
        Some(size(in_memory)).filter(|limit| in_memory.records == 0 || *limit >= least)
    }

    /// The records that one lane may keep in memory after a cut, and that one fetch brings for it.
    fn share(&self) -> usize {
        (self.sizing.limits().max_in_flight / SHARES).max(2)
    }

    /// The owned partitions that are not hot.
    fn common(&self, ownership: &Ownership) -> PartitionSet {
        ownership.owned().without(self.hot)
    }

    /// A hot partition with at most `low` records in memory, or with a released lane.
    fn hungry(&self, low: usize, ownership: &Ownership) -> Option<Partition> {
        let is_low = |partition: &Partition| {
            let few = ownership.permits(*partition) <= low || self.released.contains(*partition);
            ownership.is_open(*partition) && few
        };
        let hungry = self.hot.without(self.exhausted).without(self.between_steps);
        hungry.iter().filter(is_low).min_by_key(|partition| Some(*partition) <= self.last_hot)
    }
}

fn unless_empty(partitions: PartitionSet, handlers: Handlers, limit: usize) -> Option<FetchBudget> {
    (limit > 0 && !partitions.is_empty()).then_some(FetchBudget { partitions, handlers, limit })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        delivery::{fetch::sizing::BUSY_FOR, fixtures},
        partition::PARTITION_COUNT,
    };

    fn holding(records: usize) -> InMemory {
        InMemory { records, bytes: 0 }
    }

    /// The limit of the next fetch with this many records in memory: 0 to wait, and `None` to cut.
    fn limit_at(budget: &mut Budget, records: usize, now: Instant) -> Option<usize> {
        match budget.next_step(holding(records), |_| 0, true, &fixtures::owning_all(), now) {
            FetchStep::FetchAll(next) | FetchStep::FetchPart(next) => Some(next.limit),
            FetchStep::Wait => Some(0),
            FetchStep::CutQueues(_) => None,
        }
    }

    /// A budget that owns all partitions, with one hot partition.
    fn with_a_hot_one() -> (Budget, Ownership, PartitionSet) {
        let mut budget = Budget::new(DeliveryConfig::default(), Instant::now());
        let hot: PartitionSet = [Partition::of("a")].into_iter().collect();
        budget.cut(hot);
        (budget, fixtures::owning_all(), hot)
    }

    fn fetched(budget: &mut Budget, ownership: &Ownership) -> PartitionSet {
        match budget.next_step(holding(0), |_| 0, true, ownership, Instant::now()) {
            FetchStep::FetchAll(budget) | FetchStep::FetchPart(budget) => budget.partitions,
            FetchStep::CutQueues(_) | FetchStep::Wait => PartitionSet::EMPTY,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hot_partitions_take_turns() {
        let (mut budget, ownership, _) = with_a_hot_one();
        let hot = PartitionSet::from_iter(["a", "b", "c"].map(Partition::of));
        budget.cut(hot);
        let parts = [(); 6].map(|()| fetched(&mut budget, &ownership)).into_iter().filter(|it| it.len() == 1);
        assert_eq!(parts.fold(PartitionSet::EMPTY, |all, part| all.union(part)), hot);
    }

    #[tokio::test(start_paused = true)]
    async fn an_exhausted_partition_is_fetched_again_once_there_is_news() {
        let (mut budget, ownership, hot) = with_a_hot_one();
        assert_eq!(fetched(&mut budget, &ownership), hot, "by itself, and first");
        budget.exhausted(hot, &Handlers::Every);
        assert_eq!([(); 2].map(|()| fetched(&mut budget, &ownership)), [PartitionSet::ALL.without(hot); 2]);
        budget.news();
        assert_eq!(fetched(&mut budget, &ownership), hot);
    }

    /// Another process has released a lane: its partition is fetched once, although it has many records in
    /// memory.
    #[tokio::test(start_paused = true)]
    async fn a_partition_with_a_released_lane_is_fetched_however_much_of_it_is_in_memory() {
        let (mut budget, ownership, hot) = with_a_hot_one();
        let share = budget.sizing.limits().max_in_flight / SHARES;
        let permits: Vec<_> =
            (0..=share / 2).map(|_| ownership.permit(Partition::of("a")).unwrap()).collect();
        let others = PartitionSet::ALL.without(hot);
        assert_eq!(fetched(&mut budget, &ownership), others, "it has enough in memory");
        budget.exhausted(hot, &Handlers::Every);
        budget.released(hot);
        assert_eq!(fetched(&mut budget, &ownership), hot);
        assert_eq!([(); 2].map(|()| fetched(&mut budget, &ownership)), [others; 2], "once");
        drop(permits);
        assert_eq!(fetched(&mut budget, &ownership), hot, "its share is used up");
    }

    #[tokio::test(start_paused = true)]
    async fn a_partition_that_has_brought_all_is_like_the_others() {
        let (mut budget, ownership, hot) = with_a_hot_one();
        let now = Instant::now();
        assert!(!budget.cool(hot, hot, now), "it stays hot while a lane of it goes on in steps");
        assert!(budget.cool(hot, PartitionSet::EMPTY, now));
        assert_eq!(fetched(&mut budget, &ownership), PartitionSet::ALL);
    }

    #[tokio::test(start_paused = true)]
    async fn between_two_steps_the_other_lanes_are_seen_from_time_to_time() {
        let (mut budget, ownership, hot) = with_a_hot_one();
        let others = PartitionSet::ALL.without(hot);
        budget.cool(hot, hot, Instant::now());
        assert_eq!((fetched(&mut budget, &ownership), budget.next_news()), (others, None));
        budget.news();
        assert_eq!(fetched(&mut budget, &ownership), others, "too early");
        budget.fire(Instant::now());
        tokio::time::advance(BETWEEN_STEPS).await;
        assert_eq!(budget.next_news(), Some(Instant::now()), "somebody is to ask again then");
        budget.fire(Instant::now());
        assert_eq!((fetched(&mut budget, &ownership), budget.next_news()), (hot, None));
        budget.cool(hot, hot, Instant::now());
        budget.stops_change(hot);
        assert_eq!([(); 2].map(|()| fetched(&mut budget, &ownership)), [others, hot], "the next step");
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_memory_is_cut_when_it_stays_full() {
        let (mut budget, now) = (Budget::new(DeliveryConfig::default(), Instant::now()), Instant::now());
        let limits = [now, now + BUSY_FOR, now + BUSY_FOR].map(|at| limit_at(&mut budget, 3_000, at));
        assert_eq!(limits, [Some(0), None, Some(0)]);
    }

    /// Handlers turn slow while memory holds the records of large fetches.
    #[tokio::test(start_paused = true)]
    async fn the_reserve_remains_after_fetches_have_shrunk() {
        let (mut now, took) = (Instant::now(), Duration::from_millis(50));
        let mut budget = Budget::new(DeliveryConfig::default(), now);
        for _ in 0..4 {
            now += took;
            budget.sizing.measured(PARTITION_COUNT, took, 0..8_000, now);
        }
        let mut next = |records, now| limit_at(&mut budget, records, now);
        assert_eq!([0, 25_000, 31_000].map(|records| next(records, now)), [8_000, 6_000, 0].map(Some));
        assert_eq!([next(31_000, now + BUSY_FOR), next(31_000, now + took * 3)], [Some(0), None]);
        let reserves = [31_000, 20_000, 20_500].map(|records| {
            budget.sizing.follow(records);
            budget.sizing.of_part(1_000, 1, holding(records))
        });
        assert_eq!(reserves, [500, 500, 0], "the reserve does not grow with its use");
        assert_eq!(limit_at(&mut budget, 2_000, now + took * 3), Some(1_000));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_settles_cut_nothing_and_make_fetches_grow() {
        let (now, settle) = (Instant::now(), Duration::from_millis(100));
        let mut budget = Budget::new(DeliveryConfig::default(), now);
        budget.sizing.settling(2_000, settle);
        for at in [now, now + settle] {
            assert_eq!(limit_at(&mut budget, 3_000, at), Some(0));
            budget.sizing.measured(PARTITION_COUNT, Duration::from_millis(1), 2_000..3_000, at);
        }
        assert_eq!(budget.sizing.of_all(holding(0)), 2_000);
    }

    /// A hungry partition that does not fit must not hide the handlers and lanes that fill memory.
    #[tokio::test(start_paused = true)]
    async fn what_fills_memory_is_cut_though_something_hot_is_hungry() {
        let (mut budget, ..) = with_a_hot_one();
        let handlers = [(0, "a"), (1, "b")];
        budget.cut_handlers(handlers.into_iter(), |number| 3_000 - number, Instant::now());
        let (full, now) = (budget.sizing.limits().max_in_flight, Instant::now());
        assert_eq!([now, now + BUSY_FOR].map(|at| limit_at(&mut budget, full, at)), [Some(0), None]);
    }

    /// The byte limit is kept by fetching fewer records, as large as the recent ones.
    #[tokio::test(start_paused = true)]
    async fn large_payloads_are_fetched_in_smaller_batches() {
        let config = DeliveryConfig {
            batch_size: 1_000,
            max_in_flight: 4_000,
            max_in_flight_bytes: 4 << 20,
            ..DeliveryConfig::default()
        };
        let mut budget = Budget::new(config, Instant::now());
        let mut limit = || {
            let limit = limit_at(&mut budget, 1, Instant::now()).unwrap();
            budget.sizing.brought(10 << 10);
            limit
        };
        let limits: Vec<usize> = (0..12).map(|_| limit()).collect();
        // 1 MiB, in records of 1 KiB at first, then of 10 KiB.
        assert_eq!((&limits[..3], limits[11]), (&[1_000, 102, 102][..], 102), "{limits:?}");
    }

    /// Less than half a batch fits: a fetch of so few would cost as much as one of many.
    #[tokio::test(start_paused = true)]
    async fn a_fetch_waits_until_half_a_batch_fits() {
        let config = DeliveryConfig { batch_size: 100, max_in_flight: 400, ..DeliveryConfig::default() };
        let mut budget = Budget::new(config, Instant::now());
        let mut limit = |records| limit_at(&mut budget, records, Instant::now()).unwrap();
        assert_eq!([0, 200, 201, 250, 251, 300].map(&mut limit), [100, 100, 99, 50, 0, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_hot_handler_is_fetched_by_itself_unless_memory_is_full() {
        let config = DeliveryConfig { batch_size: 100, max_in_flight: 400, ..DeliveryConfig::default() };
        let (mut budget, ownership) = (Budget::new(config, Instant::now()), fixtures::owning_all());
        let handlers = [(0, "a"), (1, "b")];
        assert_eq!(
            budget.cut_handlers(handlers.into_iter(), |number| [90, 10][number], Instant::now()),
            (vec![], 200)
        );
        let only = Handlers::Only("a".into());
        let now = Instant::now();
        let mut next =
            |records, of_a| match budget.next_step(holding(records), |_| of_a, false, &ownership, now) {
                FetchStep::FetchPart(next) => Some((next.handlers, next.limit)),
                _ => None,
            };
        assert_eq!(next(0, 0), Some((only.clone(), 100)));
        assert_eq!(next(200, 100), Some((only.clone(), 100)), "half of its share is left");
        assert_eq!(next(340, 100), Some((only.clone(), 10)));
        assert_eq!(next(350, 100), None, "the rest is for the lookahead");
        assert_eq!(next(200, 101), None, "it has enough");
        assert!(budget.cool_handler(&only));
        assert!(!budget.cool_handler(&only), "it is like the others");
    }

    /// None has more than half of the memory, and the three fill it.
    #[tokio::test(start_paused = true)]
    async fn so_many_handlers_are_cut_that_memory_is_free_again() {
        let mut budget = Budget::new(DeliveryConfig::default(), Instant::now());
        let handlers = [(0, "a"), (1, "b"), (2, "c"), (3, "d")];
        let cut = budget.cut_handlers(
            handlers.into_iter(),
            |number| [1_000, 1_000, 1_000, 9][number],
            Instant::now(),
        );
        assert_eq!(cut, (vec![2, 1, 0], 666));
    }

    #[tokio::test(start_paused = true)]
    async fn a_partition_becomes_hot_once_if_a_lane_is_released_in_steps() {
        let (mut budget, _, hot) = with_a_hot_one();
        assert!(!budget.releasing(hot), "it is hot already");
        assert!(budget.releasing(PartitionSet::ALL));
        assert!(!budget.releasing(PartitionSet::ALL));
    }
}
