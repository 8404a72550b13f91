//! Early takeover: when a released session lock permits an eviction before the stale timeout.
//!
//! A lock is held by one session and is never taken again. A check that succeeds on that session proves that
//! no peer found the lock free before the check was sent, and a peer waits for [`WINDOW`] after finding it
//! free. The holder may therefore work until shortly before the window would end, counted from the check. This
//! holds even if the holder is never told that its session has ended.

use std::{collections::BTreeMap, time::Duration};

use xxhash_rust::xxh3::xxh3_64;

use super::{lease, liveness::Suspect};
use crate::{
    model::instance::{DeclaredLock, InstanceId},
    rules::fetch::horizon::Server,
};

/// How long a lock must have been free before its instance is evicted. Not a setting, because safety depends
/// on all instances using the same value.
pub const WINDOW: Duration = Duration::from_secs(2);
/// The largest cluster with early takeover. Every instance tests every lock, so the cost is quadratic.
pub const MAX_MEMBERS: usize = 128;

const IDLE_INTERVAL: Duration = Duration::from_millis(850);
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a check may take before the lock is withdrawn. With calls running, that leaves 650 ms to do so.
pub const SLOW_CHECK: Duration = Duration::from_millis(900);
/// The time that a process has after a pause to check its lock before its calls are cancelled.
const GRACE: Duration = Duration::from_millis(500);

/// Whether an instance should declare a lock: it has peers, and they would gain time by it.
pub fn applies(members: usize, stale_timeout: Duration) -> bool {
    (2..=MAX_MEMBERS).contains(&members) && stale_timeout > WINDOW * 2
}

/// The time between two checks. Frequent checks leave more of the window for a slow reply, which matters only
/// while there are calls to cancel.
pub fn check_interval(busy: bool) -> Duration {
    if busy { BUSY_INTERVAL } else { IDLE_INTERVAL }
}

/// Until when calls may start, after a successful check that was sent at `confirmed_at`.
pub fn trusted_until(confirmed_at: Duration) -> Duration {
    lease::trusted_until(confirmed_at, WINDOW)
}

/// When running calls are suspended or cancelled if the check that was `due` and is sent `now` does not succeed.
///
/// A check that is much overdue means that the process was paused. Its calls could not be cancelled in time
/// then, and its lock is most likely still held, so it gets the chance to find out.
pub fn cancel_at(confirmed_at: Duration, due: Duration, now: Duration) -> Duration {
    let until = trusted_until(confirmed_at);
    until.max((until + now.saturating_sub(due)).min(now + GRACE))
}

/// The later time to cancel at, if the process was paused past `cancel_at` while a check was in flight. It shows by
/// a wait that should have ended at `wake_at`.
pub fn after_pause(cancel_at: Duration, wake_at: Duration, now: Duration) -> Option<Duration> {
    (now > cancel_at.max(wake_at + GRACE)).then_some(now + GRACE)
}

/// The low bits of a key, which tell instances apart and count up. The others identify the server.
const INSTANCE_BITS: u32 = 40;

/// The key from which an instance counts. Even keys are locked, and odd ones withdraw them. Bit 62 marks the keys
/// that have this layout.
pub fn first_key(entropy: u64, server: Server) -> i64 {
    let server = xxh3_64(&server.0.to_le_bytes()) >> (INSTANCE_BITS + 2);
    (1 << 62 | server << INSTANCE_BITS | entropy >> (66 - INSTANCE_BITS) << 1).cast_signed()
}

/// The locks that an observer has seen held in its current session, each with the time it was first seen free.
///
/// A lock that was never seen held is no evidence: its instance may have declared none, may be connected to
/// another node, or may be reconnecting after a restart of the database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LockObservations {
    seen: BTreeMap<(InstanceId, i64), Option<Duration>>,
    /// The own key of an observer that has just joined.
    newcomer: Option<i64>,
}

impl LockObservations {
    /// For an instance that could not watch its predecessors. It also counts a lock whose key shows that it was taken on
    /// the same server and is not withdrawn, because its instance is then bound by the window.
    pub fn of_newcomer(key: i64) -> Self {
        Self { seen: BTreeMap::new(), newcomer: Some(key) }
    }

    /// Observes the locks of the live peers in a reply that arrived at `now`. Returns those to evict.
    pub fn observe(&mut self, locks: &[DeclaredLock], now: Duration, window: Duration) -> Vec<Suspect> {
        let before = std::mem::take(&mut self.seen);
        let mut suspects = Vec::new();
        for &DeclaredLock { instance, beat, key, held } in locks {
            let free_since = match before.get(&(instance, key)) {
                _ if held => None,
                Some(since) => Some(since.unwrap_or(now)),
                None if key % 2 == 0
                    && self.newcomer.is_some_and(|own| (own ^ key) >> INSTANCE_BITS == 0) =>
                {
                    Some(now)
                }
                None => continue,
            };
            self.seen.insert((instance, key), free_since);
            let free_for = free_since.map(|since| now.saturating_sub(since)).filter(|time| *time >= window);
            suspects.extend(free_for.map(|silent_for| Suspect { id: instance, beat, silent_for }));
        }
        suspects
    }

    /// The next end of a window after `now`.
    pub fn next_expiry(&self, now: Duration, window: Duration) -> Option<Duration> {
        self.seen.values().flatten().map(|since| *since + window).filter(|end| *end > now).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    /// Whether a peer is evicted after replies one second apart, each with its key and whether that is held.
    fn evicts(replies: &[(i64, bool)]) -> bool {
        let (mut seen, instance) = (LockObservations::default(), InstanceId::generate());
        replies.iter().zip(0..).any(|(&(key, held), second)| {
            let lock = DeclaredLock { instance, beat: 0, key, held };
            !seen.observe(&[lock], ms(1_000 * second), WINDOW).is_empty()
        })
    }

    #[test]
    fn only_a_lock_seen_held_and_then_free_for_the_window_evicts() {
        assert!(evicts(&[(1, true), (1, false), (1, false), (1, false)]));
        assert!(!evicts(&[(1, true), (1, false), (1, false)]), "within the window");
        assert!(!evicts(&[(1, false); 9]), "never seen held");
        assert!(!evicts(&[(1, true), (1, false), (2, false), (2, false), (2, false)]), "withdrawn");
    }

    #[test]
    fn only_a_pause_postpones_cancellation() {
        assert_eq!(cancel_at(ms(0), ms(250), ms(300)), ms(1_800));
        assert_eq!(cancel_at(ms(0), ms(1_700), ms(1_700)), ms(1_800), "the previous reply was slow");
        assert_eq!(cancel_at(ms(0), ms(250), ms(9_000)), ms(9_500));
        assert_eq!(after_pause(ms(1_800), ms(1_150), ms(9_000)), Some(ms(9_500)));
        assert_eq!(after_pause(ms(1_800), ms(1_150), ms(1_700)), None, "there is still time");
        assert_eq!(after_pause(ms(1_800), ms(1_800), ms(1_810)), None, "the timer was only late");
    }

    #[test]
    fn a_newcomer_counts_only_locks_that_are_declared_on_its_server() {
        let key = first_key(u64::MAX, Server(1));
        let others = [key + 1, first_key(u64::MAX, Server(2)), key & !(1 << 62), 0];
        for (key, suspects) in others.map(|key| (key, 0)).into_iter().chain([(key, 1), (key + 2_000, 1)]) {
            let mut seen = LockObservations::of_newcomer(first_key(0, Server(1)));
            let locks = [DeclaredLock { instance: InstanceId::generate(), beat: 0, key, held: false }];
            assert!(seen.observe(&locks, WINDOW, WINDOW).is_empty());
            assert_eq!(seen.observe(&locks, WINDOW * 2, WINDOW).len(), suspects, "{key:x}");
        }
    }
}
