//! The pauses that endpoints have asked for, by `Retry-After` or by declaring a URL gone.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use tokio::time::Instant;

/// The most URLs that are paused at a time. Routes can yield any number of URLs, and a missed pause costs only a request.
const MOST_PAUSES: usize = 4096;

#[derive(Clone, Debug)]
pub(crate) struct Pause {
    pub(crate) until: Instant,
    /// The error of the response that asked for it.
    pub(crate) cause: String,
    /// Whether the endpoint is up, and limits the rate of requests.
    pub(crate) is_pacing: bool,
}

#[derive(Default)]
pub(crate) struct Pauses {
    by_url: Mutex<HashMap<u64, Pause>>,
    /// URLs are kept as hashes, which bounds their size.
    hasher: RandomState,
    retries: AtomicU64,
}

impl Pauses {
    /// An operator's retry ends all pauses.
    pub(crate) fn follow_retries(&self, retries: u64) {
        let mut by_url = self.by_url();
        if self.retries.fetch_max(retries, SeqCst) < retries {
            by_url.clear();
        }
    }

    pub(crate) fn of(&self, url: &str, now: Instant) -> Option<Pause> {
        self.by_url().get(&self.hasher.hash_one(url)).filter(|pause| pause.until > now).cloned()
    }

    /// A longer pause of the URL stays.
    pub(crate) fn begin(&self, url: &str, pause: Pause, now: Instant) {
        let (url, mut by_url) = (self.hasher.hash_one(url), self.by_url());
        if by_url.len() >= MOST_PAUSES {
            by_url.retain(|_, pause| pause.until > now);
        }
        if by_url.get(&url).map_or(by_url.len() < MOST_PAUSES, |earlier| earlier.until < pause.until) {
            by_url.insert(url, pause);
        }
    }

    fn by_url(&self) -> MutexGuard<'_, HashMap<u64, Pause>> {
        self.by_url.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_requested_pause_outlasts_shorter_ones_and_those_of_other_urls() {
        let (pauses, start) = (Pauses::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        let until = |second| Pause { until: at(second), cause: String::new(), is_pacing: true };
        pauses.begin("a", until(600), at(0));
        pauses.begin("a", until(1), at(0));
        (0..3 * MOST_PAUSES).for_each(|other| pauses.begin(&other.to_string(), until(1), at(0)));
        assert_eq!(pauses.by_url().len(), MOST_PAUSES);
        pauses.begin("b", until(3), at(2));
        let paused = |url, second| pauses.of(url, at(second)).is_some();
        assert_eq!(
            [paused("a", 599), paused("a", 600), paused("b", 2), paused("c", 2)],
            [true, false, true, false]
        );
    }
}
