//! When a replica in trouble gives up its partitions, and when it joins again. Times are on its own clock.

use std::time::Duration;

use super::streak::Failures;

/// How long a replica is in trouble beside a sound peer before it ejects itself.
const EJECT_AFTER: Duration = Duration::from_secs(30);
const FIRST_BACKOFF: Duration = Duration::from_secs(60);
const LONGEST_BACKOFF: Duration = Duration::from_secs(15 * 60);
/// The time without trouble that resets the backoff.
const RESET_AFTER: Duration = Duration::from_secs(15 * 60);

/// An active or ejected peer, as far as one trouble of this replica is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) condition: Condition,
    /// Whether it is active, and could not take all records of this replica.
    pub(crate) lacks_handlers: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// Its last successful call began at this time.
    Sound(Duration),
    /// In trouble, or ejected with no delivery since.
    Troubled,
    Unknown,
}

/// What the earlier checks of one trouble have seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Comparison {
    /// Since when there has been a sound peer. `None` if the last check found none.
    since: Option<Duration>,
    /// When a try that began after that was first seen to fail.
    failed_at: Option<Duration>,
}

impl Comparison {
    /// After a check that found no sound peer, or could not read the peers.
    pub(crate) const NO_PEER: Self = Self { since: None, failed_at: None };

    /// For trouble that the previous check did not see. It counts from its start, because a circuit may let no call begin
    /// afterward for as long as one hangs.
    pub(crate) fn new(failures: &Failures, previous_check: Duration) -> Self {
        Self { since: Some(failures.since.max(previous_check)), failed_at: None }
    }
}

/// Returns the comparison for the next check, and whether the replica ejects itself now.
pub(crate) fn compare(
    before: Comparison,
    failures: &Failures,
    peers: &[Peer],
    now: Duration,
) -> (Comparison, bool) {
    let deliveries = Vec::from_iter(peers.iter().filter_map(|peer| match peer.condition {
        Condition::Sound(delivered_at) => Some(delivered_at),
        Condition::Troubled | Condition::Unknown => None,
    }));
    // A peer with little traffic looks sound throughout a common outage, and may be the first to notice its end.
    let Some(&delivered_at) = deliveries.iter().max().filter(|at| **at >= failures.evidence_from) else {
        return (Comparison::NO_PEER, false);
    };
    let since = before.since.unwrap_or(now);
    let failed_at = before.failed_at.or((failures.latest.began >= since).then_some(failures.latest.ended));
    let is_due = now >= since + EJECT_AFTER && failed_at.is_some_and(|at| delivered_at > at);
    // A minority that succeeds may be pointed at a sandbox.
    let troubled = 1 + peers.iter().filter(|peer| peer.condition == Condition::Troubled).count();
    let may_leave = troubled <= deliveries.len() && !peers.iter().any(|peer| peer.lacks_handlers);
    (Comparison { since: Some(since), failed_at }, is_due && may_leave && failures.success.is_none())
}

/// Whether an ejected replica does not wait for its backoff, because no peer does any better.
pub(crate) fn rejoins_early(mut peers: impl Iterator<Item = Condition>) -> bool {
    peers.all(|peer| peer == Condition::Troubled)
}

/// The time for which a replica stays ejected.
#[derive(Debug, Default)]
pub(crate) struct RejoinBackoff {
    ejections: u32,
    healthy_for: Duration,
}

impl RejoinBackoff {
    /// Counts an ejection, and returns its length.
    pub(crate) fn next(&mut self) -> Duration {
        let backoff = FIRST_BACKOFF.saturating_mul(2_u32.saturating_pow(self.ejections));
        *self = Self { ejections: self.ejections.saturating_add(1), healthy_for: Duration::ZERO };
        backoff.min(LONGEST_BACKOFF)
    }

    /// Takes the time since the previous check.
    pub(crate) fn checked(&mut self, elapsed: Duration, is_in_trouble: bool) {
        self.healthy_for = if is_in_trouble { Duration::ZERO } else { self.healthy_for + elapsed };
        if self.healthy_for >= RESET_AFTER {
            self.ejections = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::ejection::streak::FailedTry;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// The second of the ejection, for trouble from second 100 on whose first call began at 90. `last_try` gives the start
    /// and end of the latest failed try at a check.
    fn ejects_at(last_try: impl Fn(u64) -> (u64, u64), peers: impl Fn(u64) -> Vec<Condition>) -> Option<u64> {
        let mut comparison = None;
        (100..400).step_by(5).find(|now| {
            let (began, ended) = last_try(*now);
            let latest = FailedTry { began: s(began), ended: s(ended) };
            let failures = Failures { since: s(100), evidence_from: s(90), latest, success: None };
            let peers = peers(*now).into_iter().map(|condition| Peer { condition, lacks_handlers: false });
            let before = comparison.unwrap_or(Comparison::new(&failures, s(95)));
            let (after, ejects) = compare(before, &failures, &Vec::from_iter(peers), s(*now));
            comparison = Some(after);
            ejects
        })
    }

    fn delivering(now: u64) -> Vec<Condition> {
        vec![Condition::Sound(s(now - 1))]
    }

    #[test]
    fn ejection_takes_30_seconds_a_new_failure_and_a_later_delivery() {
        assert_eq!(ejects_at(|now| (now, now), delivering), Some(130));
        assert_eq!(ejects_at(|_| (99, 100), delivering), None, "no try has begun since");
        assert_eq!(ejects_at(|now| if now < 140 { (70, 100) } else { (110, 140) }, delivering), Some(145));
        assert_eq!(ejects_at(|now| (now, now), |_| vec![Condition::Sound(s(99))]), None);
    }

    #[test]
    fn the_end_of_a_common_outage_ejects_nobody() {
        let until_the_end = |now: u64| (now.min(200), now.min(200));
        for during in [Condition::Troubled, Condition::Unknown, Condition::Sound(s(89))] {
            let peers = |now| if now <= 200 { vec![during] } else { delivering(now) };
            assert_eq!(ejects_at(until_the_end, peers), None, "{during:?}");
            assert_eq!(ejects_at(|now| (now, now), peers), Some(235), "{during:?}");
        }
    }

    #[test]
    fn the_troubled_must_not_outnumber_the_sound() {
        let beside =
            |others: &[Condition]| ejects_at(|now| (now, now), |now| [&delivering(now), others].concat());
        assert_eq!(beside(&[Condition::Unknown]), Some(130));
        assert_eq!(beside(&[Condition::Troubled]), None);
        assert_eq!(beside(&[Condition::Troubled, Condition::Sound(s(0))]), Some(130));
    }

    #[test]
    fn the_backoff_doubles_up_to_15_minutes_and_is_reset_by_15_healthy_ones() {
        let mut backoff = RejoinBackoff::default();
        assert_eq!([(); 6].map(|()| backoff.next().as_secs() / 60), [1, 2, 4, 8, 15, 15]);
        for is_in_trouble in [false, true, false] {
            backoff.checked(s(14 * 60), is_in_trouble);
        }
        assert_eq!(backoff.next(), s(15 * 60));
        backoff.checked(s(15 * 60), false);
        assert_eq!(backoff.next(), s(60));
    }
}
