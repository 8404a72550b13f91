//! What the runs of each handler take of an instance, so that no handler takes all.

use std::sync::Arc;

use crate::{
    delivery::{outcome::Run, shared_rates::SharedRates, work::Item},
    handler::Entry,
    rules::{fairness::handlers, pacing::FetchLimits},
};

/// The runs that the executor may begin.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FreeCalls {
    /// Whether they are runs of transactional handlers. Other handlers have calls of their own.
    pub(crate) transactional: bool,
    /// How many may begin, at least one.
    pub(crate) free: usize,
}

/// The runs of one handler.
#[derive(Clone, Copy, Default)]
struct Taken {
    /// Runs under way. Raised by `begin`, lowered by `complete_run`.
    runs: usize,
    /// The places in memory of their records that were not reported. Raised by `begin`, lowered by `complete_run`.
    places: usize,
}

/// The runs of all handlers.
pub(crate) struct Shares {
    /// The limits of the memory. Never changes.
    limits: FetchLimits,
    /// The bytes of a place of the memory. Never changes.
    bytes_per_place: usize,
    /// The number of handlers that are not transactional. Never changes.
    plain: usize,
    /// The number of transactional handlers. Never changes.
    transactional: usize,
    /// By the number of the handler. Added by `begin`.
    taken: Vec<Taken>,
    /// The sum of the places in `taken`. Written with them.
    places: usize,
    /// The most runs of the handlers that ramp up after an outage, by number. Set by `ramp`.
    ramps: Vec<(usize, usize)>,
    /// A turn is taken by `begin`.
    pub(crate) rates: SharedRates,
}

impl Shares {
    /// The shares of these handlers, which are all of the instance.
    pub(crate) fn new<'a>(handlers: impl Iterator<Item = &'a Arc<Entry>>, limits: FetchLimits) -> Self {
        let (transactional, plain): (Vec<_>, Vec<_>) =
            handlers.partition(|entry| entry.form.is_transactional());
        let (plain, transactional) = (plain.len(), transactional.len());
        let bytes_per_place = handlers::bytes_per_place(limits);
        Self {
            limits,
            bytes_per_place,
            plain,
            transactional,
            rates: SharedRates::default(),
            taken: Vec::new(),
            places: 0,
            ramps: Vec::new(),
        }
    }

    /// The limits of the memory that is shared.
    pub(crate) fn limits(&self) -> FetchLimits {
        self.limits
    }

    /// The most records that a run of this handler may take now, 0 if no run may begin. A handler that is alone has
    /// nothing to share.
    pub(crate) fn longest_run(&self, handler: usize, calls: FreeCalls) -> usize {
        let Taken { runs, places } = self.of(handler);
        if self.ramps.iter().any(|(number, most)| *number == handler && runs >= *most) {
            0
        } else if self.is_alone() {
            usize::MAX
        } else if self.is_alone_in_kind(calls) || handlers::may_call(runs, calls.free) {
            handlers::run_records(places, self.outside_runs())
        } else {
            0
        }
    }

    /// How many runs this handler could begin now, as far as calls limit them.
    pub(crate) fn runs_left(&self, handler: usize, calls: FreeCalls) -> usize {
        let runs = self.runs(handler);
        let left =
            if self.is_alone_in_kind(calls) { calls.free } else { handlers::calls_left(runs, calls.free) };
        let ramp = self.ramps.iter().find(|(number, _)| *number == handler);
        ramp.map_or(left, |(_, most)| left.min(most.saturating_sub(runs)))
    }

    /// Whether one free call is kept for this handler, if it has a ready record. Otherwise the call would be gone again by the
    /// time of its next turn under a shared rate.
    pub(crate) fn keeps_a_call(&self, handler: usize) -> bool {
        self.runs(handler) == 0 && self.rates.has_missed(handler)
    }

    fn is_alone_in_kind(&self, calls: FreeCalls) -> bool {
        if calls.transactional { self.transactional < 2 } else { self.plain < 2 }
    }

    /// Limits the runs of these handlers, and no longer those of others.
    pub(crate) fn ramp(&mut self, limits: &[(usize, usize)]) {
        limits.clone_into(&mut self.ramps);
    }

    pub(crate) fn is_ramping(&self) -> bool {
        !self.ramps.is_empty()
    }

    /// The runs of this handler that are under way.
    pub(crate) fn runs(&self, handler: usize) -> usize {
        self.of(handler).runs
    }

    /// Whether a run is under way.
    pub(crate) fn is_any(&self) -> bool {
        self.taken.iter().any(|taken| taken.runs > 0)
    }

    /// A run begins.
    pub(crate) fn begin(&mut self, run: &Run) {
        let (handler, places) = (run.entry.number, self.places(run));
        if self.taken.len() <= handler {
            self.taken.resize(handler + 1, Taken::default());
        }
        self.rates.take_turn(run);
        self.taken[handler].runs += 1;
        self.taken[handler].places += places;
        self.places += places;
    }

    pub(crate) fn with_rates(self, rates: SharedRates) -> Self {
        Self { rates, ..self }
    }

    /// A run was reported, or a part of it.
    pub(crate) fn complete_run(&mut self, run: &Run) {
        self.rates.complete_run(run);
        let places = self.places(run);
        let Some(taken) = self.taken.get_mut(run.entry.number) else { return };
        taken.runs = taken.runs.saturating_sub(usize::from(!run.goes_on));
        let places = if taken.runs == 0 { taken.places } else { places.min(taken.places) };
        taken.places -= places;
        self.places -= places;
    }

    /// Whether the instance has only one handler, which takes everything.
    pub(crate) fn is_alone(&self) -> bool {
        self.plain + self.transactional < 2
    }

    /// The places in memory that are in no run.
    pub(crate) fn outside_runs(&self) -> usize {
        self.limits.max_in_flight.saturating_sub(self.places)
    }

    /// The places in memory of a record.
    pub(crate) fn places_of(&self, item: &Item) -> usize {
        handlers::places(item.record.size(), self.bytes_per_place)
    }

    /// The places in memory of the records of a run. Not counted if nobody shares the memory.
    fn places(&self, run: &Run) -> usize {
        if self.is_alone() {
            return 0;
        }
        let items = run.lanes.iter().flat_map(|lane| &lane.items);
        items.map(|(item, _)| self.places_of(item)).sum()
    }

    fn of(&self, handler: usize) -> Taken {
        self.taken.get(handler).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::fixtures::{self, PLAIN};

    /// Runs of two handlers, of this many records each.
    fn runs(records: i64) -> [Run; 2] {
        let ownership = fixtures::owning_all();
        [0, 1].map(|number| {
            let mut run = fixtures::run(&ownership, records);
            Arc::get_mut(&mut run.entry).unwrap().number = number;
            run
        })
    }

    fn limits(max_in_flight: usize) -> FetchLimits {
        FetchLimits { batch_size: 1, max_in_flight, max_in_flight_bytes: 1 << 20 }
    }

    fn shares(runs: &[Run; 2], max_in_flight: usize) -> Shares {
        Shares::new(runs.iter().map(|run| &run.entry), limits(max_in_flight))
    }

    /// Begins runs until the first handler has its share. Returns the number.
    fn fill(shares: &mut Shares, run: &Run, calls: usize) -> usize {
        let free = |begun| FreeCalls { transactional: false, free: calls - begun };
        (0..calls)
            .take_while(|begun| {
                let may = shares.longest_run(run.entry.number, free(*begun)) > 0;
                if may {
                    shares.begin(run);
                }
                may
            })
            .count()
    }

    #[tokio::test(start_paused = true)]
    async fn a_handler_leaves_calls_to_the_other_one() {
        let [one, two] = runs(1);
        let mut shares = shares(&[one, two], 100_000);
        let [mut one, two] = runs(1);
        assert_eq!(fill(&mut shares, &one, 256), 192);
        let left = FreeCalls { transactional: false, free: 64 };
        assert_eq!((shares.longest_run(0, left), shares.runs(0)), (0, 192));
        assert!(shares.longest_run(two.entry.number, left) > 0);
        shares.complete_run(&one);
        assert_eq!(shares.longest_run(0, left), 0, "more reports of the run follow");
        one.goes_on = false;
        shares.complete_run(&one);
        assert!(shares.longest_run(0, FreeCalls { free: 65, ..left }) > 0);
        assert_eq!(shares.runs(0), 191);
    }

    #[tokio::test(start_paused = true)]
    async fn a_handler_leaves_memory_to_the_other_one() {
        let [one, two] = runs(10);
        let mut shares = shares(&[one, two], 200);
        let [mut one, _] = runs(10);
        assert_eq!(fill(&mut shares, &one, 256), 7, "a third, which the last run exceeds");
        assert!(shares.longest_run(1, PLAIN) > 0);
        one.goes_on = false;
        (0..7).for_each(|_| shares.complete_run(&one));
        assert_eq!((shares.places, shares.is_any()), (0, false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_handler_that_is_alone_takes_all() {
        let [one, _] = runs(1);
        let mut shares = Shares::new([&one.entry].into_iter(), limits(10));
        let [one, _] = runs(1);
        assert_eq!(fill(&mut shares, &one, 256), 256);
    }
}
