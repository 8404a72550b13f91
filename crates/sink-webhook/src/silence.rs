//! Which hosts are silent, and whose turn it is among them.
//!
//! Hosts are kept as hashes, which bounds their size.

use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasher, RandomState},
    mem,
    time::Duration,
};

use tokio::time::Instant;

/// At least this many hosts are remembered, and at most twice as many. A forgotten one costs another timeout.
const MOST_HOSTS: usize = 4096;
/// A host that has responded within this time has only a hanging path.
const LATELY: Duration = Duration::from_secs(60);
/// The time that a deferred record may take from its due time to its call.
const RETURN_TIME: Duration = Duration::from_secs(15);

#[derive(Clone, Copy)]
enum Heard {
    At(Instant),
    Silent,
}

#[derive(Default)]
pub(crate) struct Silence {
    hasher: RandomState,
    /// Once it is full, it replaces `older`. That forgets the hosts that were used least recently.
    recent: HashMap<u64, Heard>,
    older: HashMap<u64, Heard>,
    /// The silent hosts that have had their turn in this round.
    served: HashSet<u64>,
    /// Those that still wait for it.
    waiting: HashSet<u64>,
    /// The round ends then at the latest, because their records may be gone.
    waiting_until: Option<Instant>,
}

impl Silence {
    pub(crate) fn responded(&mut self, host: &str, now: Instant) {
        let host = self.hasher.hash_one(host);
        self.waiting.remove(&host);
        self.remember(host, Heard::At(now));
    }

    /// `started` is the start of the request.
    pub(crate) fn unanswered(&mut self, host: &str, started: Instant, now: Instant) {
        let host = self.hasher.hash_one(host);
        if !matches!(self.heard(host), Some(Heard::At(at)) if at >= started || now - at < LATELY) {
            self.remember(host, Heard::Silent);
        }
    }

    pub(crate) fn is_silent(&mut self, host: &str) -> bool {
        let host = self.hasher.hash_one(host);
        let is_silent = matches!(self.heard(host), Some(Heard::Silent));
        if is_silent {
            self.remember(host, Heard::Silent);
        }
        is_silent
    }

    /// Each silent host gets one request per round, so that one with many records cannot keep another from showing that it has
    /// recovered. A new round begins as soon as none waits.
    pub(crate) fn has_turn(&mut self, host: &str, now: Instant) -> bool {
        if !self.served.contains(&self.hasher.hash_one(host)) {
            return true;
        }
        if !self.waiting.is_empty() && self.waiting_until.is_some_and(|until| now < until) {
            return false;
        }
        self.served.clear();
        self.waiting.clear();
        true
    }

    pub(crate) fn take_turn(&mut self, host: &str) {
        let host = self.hasher.hash_one(host);
        self.waiting.remove(&host);
        if self.served.len() < MOST_HOSTS {
            self.served.insert(host);
        }
    }

    /// The host has found no free slot in its turn, and its record is due again at this time.
    pub(crate) fn keep_turn(&mut self, host: &str, due: Instant) {
        if self.waiting.len() < MOST_HOSTS {
            self.waiting.insert(self.hasher.hash_one(host));
            self.waiting_until = self.waiting_until.max(Some(due + RETURN_TIME));
        }
    }

    fn heard(&self, host: u64) -> Option<Heard> {
        self.recent.get(&host).or_else(|| self.older.get(&host)).copied()
    }

    fn remember(&mut self, host: u64, heard: Heard) {
        self.recent.insert(host, heard);
        if self.recent.len() >= MOST_HOSTS {
            self.older = mem::take(&mut self.recent);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded_and_keeps_a_silent_host_that_is_in_use() {
        let (mut silence, now) = (Silence::default(), Instant::now());
        silence.unanswered("used", now, now);
        for host in (0..3 * MOST_HOSTS).map(|number| number.to_string()) {
            silence.unanswered(&host, now, now);
            silence.take_turn(&host);
            silence.keep_turn(&host, now);
            assert!(silence.is_silent("used"));
        }
        assert!(!silence.is_silent("0"));
        let sizes = [silence.recent.len(), silence.older.len(), silence.served.len(), silence.waiting.len()];
        assert!(sizes.iter().all(|size| *size <= MOST_HOSTS), "{sizes:?}");
    }

    #[test]
    fn a_round_does_not_wait_for_a_host_whose_records_are_gone() {
        let (mut silence, now) = (Silence::default(), Instant::now());
        silence.take_turn("a");
        silence.keep_turn("gone", now);
        assert!(!silence.has_turn("a", now) && silence.has_turn("a", now + RETURN_TIME));
    }
}
