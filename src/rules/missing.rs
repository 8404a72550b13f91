//! What happens to a record whose handler or type the build lacks.
//!
//! A record for `refund` reaches a worker that has no such handler. During a rollout its key must wait, or the shipment behind it
//! would overtake it. After a rollback no worker with `refund` will come, and the key would wait forever. Three words tell the story:
//!
//! * A handler or type is **missing** if this build lacks it.
//! * It is **absent** once no live worker has had it for 30 s, or at once if live workers have the handler only outside the
//!   group. [`unreported_for`] decides that from the workers' reports.
//! * A record of either is **unroutable**, like one that cannot be decoded. It is not called, and no attempt counts.
//!
//! | The build lacks | Its record, while a worker may have it | Once it is absent | When an owner has it again |
//! | --- | --- | --- | --- |
//! | a handler that can be a member of its open group | stops the group's lane | stops only a lane of its own | the stop ends, and the held records follow in order |
//! | any other handler | stops only a lane of its own | the same | the same |
//! | a type of one of its handlers | stops that handler's lane | is [delayed](delay_of_absent_type) without a stop, because any stop would block the handler's other types too | the owner makes all of them pending before it admits newer ones |
//!
//! The *open group* takes the handlers that make no choice. If that is the default group, a missing handler can be a member only if
//! it is published for types that no member takes, because a canary would otherwise block nearly every key. Claimed mode has no
//! order, so there every unroutable record is delayed for 30 s.
//!
//! | Step | Where |
//! | --- | --- |
//! | whether a missing handler can be a member, and which lane its records get | `handler/default_group.rs`, `Groups::place` |
//! | reading the reports, after the records that need them | `delivery/absences.rs` |
//! | stopping the lane, or delaying the record | `stop_as_unroutable` in `delivery/lanes/intake.rs` |
//! | the beginning and the end of an absence, and the return of a type | `delivery/lanes/missing.rs` |
//! | ending a stop | `resume_unstopped` in `delivery/lanes/lists.rs` |
//! | alarms and advice | `admin/unhandled.rs` |
//!
//! An absent handler leaves and rejoins its group just as one that a deploy has moved. `lanes/split.rs` then frees the members
//! behind its stop, and `lanes/names.rs` keeps its stopped lanes separate when it returns.

use std::time::Duration;

/// Long enough for a canary to restart, and for the first worker of a new version to start after its migration.
pub(crate) const ABSENT_AFTER: Duration = Duration::from_secs(30);
/// The most that the time between two reads counts. After an outage of the database, all peers look dead for a moment.
pub(crate) const LONGEST_GAP: Duration = Duration::from_secs(10);
/// The bounds of the delay of an unroutable record. A new owner searches only this far ahead for such records.
pub(crate) const SHORTEST_DELAY: Duration = Duration::from_secs(30);
pub(crate) const LONGEST_DELAY: Duration = Duration::from_secs(600);

/// What one read of the reports and the published handlers says about something that is missing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Evidence {
    /// Whether a live worker has it, as a member in the case of a handler. One that has not reported its handlers may have any.
    pub(crate) is_reported: bool,
    /// Whether a live worker has the handler outside the group.
    pub(crate) is_outside_group: bool,
    /// Whether a worker that is live, or was a moment ago, has found it absent.
    pub(crate) is_established: bool,
    /// The time since it was published, or since the last heartbeat of a worker that had it. `None` if both were long ago.
    pub(crate) last_seen: Option<Duration>,
    /// The time since the last such worker ceased to count as live, which after a crash is later than its last heartbeat.
    pub(crate) gone_for: Option<Duration>,
}

/// For how long no live worker has had it, or `None` if one has. `observed` is that time by this worker's own reads, and
/// `watched` the time for which it has reached the database without a gap.
pub(crate) fn unreported_for(observed: Duration, watched: Duration, evidence: Evidence) -> Option<Duration> {
    let Evidence { is_reported, is_outside_group, is_established, last_seen, gone_for } = evidence;
    if is_reported {
        return None;
    }
    if is_outside_group {
        return Some(observed.max(ABSENT_AFTER));
    }
    let vouched = if is_established { watched.max(ABSENT_AFTER) } else { watched };
    let inferred = vouched.min(gone_for.unwrap_or(Duration::MAX));
    Some(observed.max(inferred).min(last_seen.unwrap_or(Duration::MAX)))
}

/// A record is delayed by its age, so that an old backlog costs few writes.
pub(crate) fn delay_of_absent_type(age: Duration) -> Duration {
    age.clamp(SHORTEST_DELAY, LONGEST_DELAY)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn an_absence_counts_from_the_latest_reason_for_doubt() {
        let none = Evidence::default();
        let stopped = Evidence { last_seen: Some(s(5)), gone_for: Some(s(5)), ..none };
        for (observed, watched, evidence, expected) in [
            (0, 3_600, none, Some(3_600)),
            (0, 2, none, Some(2)),
            (20, 0, none, Some(20)),
            (0, 2, Evidence { is_established: true, ..none }, Some(30)),
            (90, 3_600, Evidence { is_established: true, ..stopped }, Some(5)),
            (1, 3_600, Evidence { last_seen: Some(s(32)), gone_for: Some(s(2)), ..none }, Some(2)),
            (0, 0, Evidence { is_outside_group: true, ..stopped }, Some(30)),
            (90, 3_600, Evidence { is_outside_group: true, is_reported: true, ..none }, None),
        ] {
            assert_eq!(unreported_for(s(observed), s(watched), evidence), expected.map(s), "{evidence:?}");
        }
    }
}
