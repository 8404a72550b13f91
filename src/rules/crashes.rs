//! Records that crash their process: how crashes count against records.
//!
//! A crash does not name its cause, so it counts against all work of the process. The evictor counts the
//! crash for each partition of the instance. From the second crash on, calls in the partition are tracked,
//! and the next crash counts against the tracked calls that had not ended. Only a part of these suspects runs at a
//! time, so that each further crash counts against fewer, and the last one that is allowed against a single record.

/// The number of crashes of a partition's owners from which on its calls are tracked.
const TRACKED_FROM: u32 = 2;

/// Whether the start of a record's call is written first, so that a crash can count against it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CrashTracking {
    /// Like any other record.
    #[default]
    Usual,
    /// The call is tracked.
    Tracked,
    /// The call is tracked, and takes turns with the other suspects: see [`company`].
    Alone,
}

/// How to run a record that `crashes` crashes count against, in a partition with `partition_crashes` crashes.
/// If `limit` is 0, no call is tracked.
pub fn tracking(partition_crashes: u32, crashes: u32, limit: u32) -> CrashTracking {
    match (partition_crashes, crashes) {
        _ if limit == 0 => CrashTracking::Usual,
        (_, 1..) => CrashTracking::Alone,
        (TRACKED_FROM.., 0) => CrashTracking::Tracked,
        _ => CrashTracking::Usual,
    }
}

/// The most suspects that may run at once beside each other, if one of them has met `crashes` crashes. `suspects` is how
/// many the owner began with, and `cleared` how many of those have ended since.
///
/// Each crash at least halves the suspects. The first turn is for their square root, which leaves few to run alone
/// if the culprit is among the oldest, as it usually is. Every suspect that ends makes room for two.
pub fn company(crashes: u32, limit: u32, suspects: usize, cleared: usize) -> usize {
    match is_last_try(crashes, limit) {
        true => 1,
        false => (suspects.isqrt() + 1 + cleared).min(suspects / 2).max(1),
    }
}

/// How many records an owner settles with tracked calls, after `crashes` crashes, before it stops tracking. A record
/// that crashes its process is among the oldest. If tracking ends too early, the next owner starts closer to that
/// record and tracks sixteen times as many.
pub fn tracked_records(crashes: u32) -> u32 {
    16_u32.saturating_pow(crashes.saturating_sub(TRACKED_FROM)).saturating_mul(256)
}

/// Whether one more crash would fail a suspect. That try waits until its owner has outlived the tracking of partitions,
/// which a process that keeps crashing for a reason of its own does not.
pub fn is_last_try(crashes: u32, limit: u32) -> bool {
    is_spent(crashes.saturating_add(1), limit)
}

/// Whether so many crashes count against a record that it is not tried again.
pub fn is_spent(crashes: u32, limit: u32) -> bool {
    limit > 0 && crashes >= limit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_tracked_from_the_second_crash_on() {
        assert_eq!(
            [0, 1, 2, 3].map(|crashes| tracking(crashes, 0, 3)),
            [CrashTracking::Usual, CrashTracking::Usual, CrashTracking::Tracked, CrashTracking::Tracked]
        );
    }

    #[test]
    fn what_a_crash_has_met_runs_alone_even_when_its_partition_is_calm() {
        assert_eq!(tracking(0, 1, 3), CrashTracking::Alone);
        assert_eq!(tracking(9, 2, 3), CrashTracking::Alone);
    }

    #[test]
    fn suspects_run_by_at_most_halves_and_alone_before_their_last_crash() {
        assert_eq!([0, 15, 45, 105].map(|cleared| company(1, 3, 200, cleared)), [15, 30, 60, 100]);
        assert_eq!([1, 2, 3, 4].map(|suspects| company(1, 3, suspects, 0)), [1, 1, 1, 2]);
        assert_eq!([2, 3, 4].map(|limit| company(2, limit, 200, 0)), [1, 1, 15]);
    }

    #[test]
    fn a_record_is_given_up_at_the_limit() {
        assert!(!is_spent(2, 3) && is_spent(3, 3) && is_spent(4, 3));
    }

    #[test]
    fn without_a_limit_nothing_is_tracked_and_nothing_given_up() {
        assert_eq!(tracking(9, 9, 0), CrashTracking::Usual);
        assert!(!is_spent(9, 0));
    }
}
