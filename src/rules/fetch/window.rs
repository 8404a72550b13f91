//! The size of fetches during a backlog. It grows while delivery waits for the database, so that a round trip is
//! spread over more records, and returns to its initial value when the handlers are the bottleneck.

use std::time::Duration;

use crate::partition::PARTITION_COUNT;

/// A fetch brings what is settled in this many round trips.
const ROUND_TRIPS: u128 = 3;
/// The fetches that fit into memory, so that fetching, handling and settling overlap.
const FETCHES_IN_FLIGHT: usize = 4;
/// After a longer round trip, fetches are made smaller, to stay clear of the time limit of a call.
const LONGEST_FETCH: Duration = Duration::from_secs(2);

/// Records per fetch and in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sizes {
    pub(crate) batch: usize,
    pub(crate) in_flight: usize,
}

/// What was measured at the end of a fetch that has left a backlog in the table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// The round trip: the duration of the fetch or of the last settle, whichever is longer.
    pub(crate) took: Duration,
    /// The time since the end of the previous fetch.
    pub(crate) interval: Duration,
    /// The records that have left memory in that time.
    pub(crate) settled: usize,
    /// The number of partitions that the fetch has read.
    pub(crate) partitions: usize,
}

/// The current sizes, between the initial ones and the limits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FetchWindow {
    initial: Sizes,
    limits: Sizes,
    batch: usize,
    /// Memory grows only after a sample has asked for it, even if the initial batch is large.
    is_grown: bool,
}

impl FetchWindow {
    pub(crate) fn new(initial: Sizes, limits: Sizes) -> Self {
        Self { initial, limits, batch: initial.batch, is_grown: false }
    }

    pub(crate) fn batch(&self) -> usize {
        self.batch
    }

    /// The records that memory may hold beyond the initial number.
    pub(crate) fn surplus(&self) -> usize {
        let in_flight = (self.batch * FETCHES_IN_FLIGHT).min(self.limits.in_flight);
        if self.is_grown { in_flight.saturating_sub(self.initial.in_flight) } else { 0 }
    }

    pub(crate) fn reset(&mut self) {
        *self = Self::new(self.initial, self.limits);
    }

    /// Doubles the batch at most, and halves it at most, because single samples are noisy.
    pub(crate) fn adjust(&mut self, Sample { took, interval, settled, partitions }: Sample) {
        let wanted = ROUND_TRIPS * settled as u128 * took.as_nanos() / interval.as_nanos().max(1);
        let wanted = if took > LONGEST_FETCH { 0 } else { usize::try_from(wanted).unwrap_or(usize::MAX) };
        let wanted = wanted.clamp(self.batch / 2, self.batch * 2);
        let most = self.limits.batch.min(self.limits.in_flight / FETCHES_IN_FLIGHT);
        // A scan passes the records of all other partitions, so this keeps it as long as that of a sole instance.
        let most = most * partitions / PARTITION_COUNT;
        self.is_grown = wanted > self.initial.batch;
        self.batch = wanted.min(most).max(self.initial.batch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INITIAL: Sizes = Sizes { batch: 1_000, in_flight: 4_000 };
    const LIMITS: Sizes = Sizes { batch: 8_000, in_flight: 32_000 };

    /// The batch and the surplus after ten fetches, with handlers that take this many microseconds per record.
    fn run(window: &mut FetchWindow, round_trip_millis: u64, handler_micros: u64) -> (usize, usize) {
        run_owning(PARTITION_COUNT, window, round_trip_millis, handler_micros)
    }

    fn run_owning(
        partitions: usize,
        window: &mut FetchWindow,
        round_trip_millis: u64,
        handler_micros: u64,
    ) -> (usize, usize) {
        for _ in 0..10 {
            let per_record = |micros| Duration::from_micros(micros * window.batch() as u64);
            let took = Duration::from_millis(round_trip_millis) + per_record(3);
            let interval = took.max(per_record(handler_micros));
            window.adjust(Sample { took, interval, settled: window.batch(), partitions });
        }
        (window.batch(), window.surplus())
    }

    #[test]
    fn it_grows_with_the_round_trip_and_shrinks_with_slow_handlers() {
        let window = &mut FetchWindow::new(INITIAL, LIMITS);
        assert_eq!(run(window, 0, 20), (1_000, 0));
        assert!((1_500..2_000).contains(&run(window, 6, 20).0));
        assert_eq!(run(window, 25, 1), (8_000, 28_000));
        assert_eq!(run(window, 25, 1_000), (1_000, 0));
        assert_eq!(run(window, 3_000, 1), (1_000, 0));
    }

    #[test]
    fn instances_share_the_growth() {
        let grown = |partitions| run_owning(partitions, &mut FetchWindow::new(INITIAL, LIMITS), 25, 1);
        assert_eq!([128, 32, 1].map(grown), [(4_000, 12_000), (1_000, 0), (1_000, 0)]);
    }

    #[test]
    fn each_limit_holds() {
        let grown = |initial, limits| run(&mut FetchWindow::new(initial, limits), 25, 1);
        assert_eq!(grown(INITIAL, INITIAL), (1_000, 0));
        assert_eq!(grown(Sizes { batch: 50, ..INITIAL }, Sizes { batch: 50, ..LIMITS }), (50, 0));
        assert_eq!(
            grown(Sizes { batch: 2_000, ..INITIAL }, Sizes { batch: 2_000, ..LIMITS }),
            (2_000, 4_000)
        );
        let in_flight = 12_000;
        assert_eq!(grown(Sizes { in_flight, ..INITIAL }, Sizes { in_flight, ..LIMITS }), (3_000, 0));
    }
}
