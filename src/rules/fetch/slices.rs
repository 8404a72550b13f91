//! How many partitions one read of due records covers, if it leaves some of them out.
//!
//! Such a read passes every due record that it does not take, and other fetches wait for it. Beside a large backlog of those,
//! the partitions are therefore read in slices, over several fetches.

use std::time::Duration;

use crate::partition::PARTITION_COUNT;

/// How much longer than the smallest slice a slice should take. A fetch begins no further slice after this time.
pub(crate) const SLICE_TIME: Duration = Duration::from_millis(20);
const SMALLEST: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slices {
    pub(crate) partitions: usize,
    /// The time that a smaller slice would not save, such as the round trip.
    overhead: Duration,
}

impl Default for Slices {
    fn default() -> Self {
        Self { partitions: SMALLEST, overhead: Duration::ZERO }
    }
}

impl Slices {
    /// A read has passed all due records of this many partitions in this time.
    pub(crate) fn took(&mut self, partitions: usize, took: Duration) {
        self.overhead = if self.partitions == SMALLEST { took } else { self.overhead.min(took) };
        let fit =
            ((self.overhead + SLICE_TIME).as_nanos() * partitions as u128).div_ceil(took.as_nanos().max(1));
        let fit = usize::try_from(fit).unwrap_or(PARTITION_COUNT).clamp(SMALLEST, PARTITION_COUNT);
        // The last slice of a read may be short, and then consists mostly of overhead.
        self.partitions = if fit >= partitions { fit.max(self.partitions) } else { fit };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size after this many reads, with these microseconds per round trip and per partition.
    fn after(reads: usize, mut slices: Slices, (round_trip, each): (u64, u64)) -> Slices {
        for _ in 0..reads {
            slices
                .took(slices.partitions, Duration::from_micros(round_trip + each * slices.partitions as u64));
        }
        slices
    }

    #[test]
    fn without_a_backlog_one_read_covers_all_partitions_at_any_distance() {
        assert_eq!(after(2, Slices::default(), (200, 5)).partitions, PARTITION_COUNT);
        let mut distant = after(40, Slices::default(), (100_000, 5));
        distant.took(5, Duration::from_millis(100));
        assert_eq!(distant.partitions, PARTITION_COUNT);
    }

    #[test]
    fn a_backlog_is_read_in_slices_until_it_has_gone() {
        let whole = after(2, Slices::default(), (200, 5));
        let sliced = after(5, whole, (200, 2_000));
        assert_eq!(sliced.partitions, 11);
        assert!(after(5, whole, (200, 1_000_000)).partitions <= SMALLEST + 1);
        assert_eq!(after(2, sliced, (200, 5)).partitions, PARTITION_COUNT);
    }
}
