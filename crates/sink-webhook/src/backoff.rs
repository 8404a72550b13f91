//! Decides whether a failure belongs to a record, a URL or a host, and pauses only what has failed.
//!
//! One failure says nothing about other records. A URL or host is paused once two records have failed there with no
//! response in between, or when the endpoint asks for it.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

/// At least this many of the latest URLs and hosts are remembered, and as many failing records. Routes can yield any
/// number of URLs, and a forgotten one costs only a request.
const REMEMBERED: usize = 4096;

/// What the requests of a sink have found out.
#[derive(Default)]
pub(crate) struct Backoff {
    state: Mutex<State>,
    /// URLs are kept as hashes, which bounds their size.
    hasher: RandomState,
}

#[derive(Default)]
struct State {
    /// Requests are numbered as they start.
    requests: u64,
    places: Recent<Place>,
    /// The first failed request of each record that has had no response since.
    failing: Recent<u64>,
}

/// A URL or a host.
#[derive(Default)]
struct Place {
    /// The latest request that got a response.
    responded: u64,
    /// A record that has failed here since the last response.
    failed: Option<u64>,
    pause: Option<Pause>,
}

struct Pause {
    cause: String,
    /// Until then, even a response to an earlier request does not end the pause.
    requested_until: Instant,
    /// For new and for failing records. Otherwise a few records that always fail could take every probe.
    probes: [Probe; 2],
}

#[derive(Clone, Copy)]
struct Probe {
    at: Instant,
    in_flight: bool,
}

/// A request that must not be sent yet.
#[derive(Debug)]
pub(crate) struct Paused {
    pub(crate) wait: Duration,
    /// The last error of the URL or host.
    pub(crate) cause: String,
}

/// How a request has failed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// No connection to the host could be opened.
    Connect,
    /// The request timed out, or its connection broke.
    NoResponse,
    /// The status says that the endpoint is overloaded or down.
    Unavailable,
    /// The endpoint has asked for a pause.
    PauseRequested,
}

/// The permission to send one request.
pub(crate) struct Ticket<'a> {
    backoff: &'a Backoff,
    number: u64,
    record: u64,
    host: u64,
    url: u64,
    /// The index into `Pause::probes`.
    probe: usize,
    /// The places that this request probes.
    probed: Vec<u64>,
}

impl Backoff {
    /// `poll` is how long to wait while another request probes.
    pub(crate) fn admit(
        &self,
        record: i64,
        host: &str,
        url: &str,
        poll: Duration,
    ) -> Result<Ticket<'_>, Paused> {
        let (host, url) = (self.hasher.hash_one(("host", host)), self.hasher.hash_one(("url", url)));
        let (record, now, mut state) = (record.cast_unsigned(), Instant::now(), self.state());
        let probe = usize::from(state.failing.get(record).is_some());
        for place in [url, host] {
            if let Some(Pause { cause, probes, .. }) = state.pause(place) {
                let Probe { at, in_flight } = probes[probe];
                if at > now || in_flight {
                    return Err(Paused {
                        wait: if at > now { at - now } else { poll },
                        cause: cause.clone(),
                    });
                }
            }
        }
        let mut probed = Vec::new();
        for place in [url, host] {
            if let Some(pause) = state.pause(place) {
                pause.probes[probe].in_flight = true;
                probed.push(place);
            }
        }
        state.requests += 1;
        Ok(Ticket { backoff: self, number: state.requests, record, host, url, probe, probed })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn pause(&mut self, place: u64) -> Option<&mut Pause> {
        self.places.get(place)?.pause.as_mut()
    }
}

impl Ticket<'_> {
    /// The endpoint has processed the request, whether or not it has accepted the message.
    pub(crate) fn responded(self) {
        let (now, mut state) = (Instant::now(), self.backoff.state());
        state.failing.remove(self.record);
        for place in [self.host, self.url] {
            let place = state.places.or_insert(place, Place::default);
            (place.responded, place.failed) = (place.responded.max(self.number), None);
            place.pause.take_if(|pause| pause.requested_until <= now);
        }
    }

    /// Returns whether the record is to blame: it is unanswered again, although its host has served a later request.
    pub(crate) fn failed(self, trouble: Trouble, cause: String, pause: Duration) -> bool {
        let (now, mut state) = (Instant::now(), self.backoff.state());
        let first = *state.failing.or_insert(self.record, || self.number);
        let host = state.places.or_insert(self.host, Place::default);
        let is_singled_out = first < self.number && first < host.responded;
        if matches!(trouble, Trouble::Unavailable | Trouble::PauseRequested) {
            (host.failed, host.pause) = (None, None);
        }
        let key = if trouble == Trouble::Connect { self.host } else { self.url };
        let place = state.places.or_insert(key, Place::default);
        let is_second = place.responded < self.number
            && place.failed.replace(self.record).is_some_and(|other| other != self.record);
        if place.pause.is_none() && (is_second || trouble == Trouble::PauseRequested) {
            let probes = [now, now + pause].map(|at| Probe { at, in_flight: false });
            place.pause = Some(Pause { cause: String::new(), requested_until: now, probes });
        }
        let Some(paused) = &mut place.pause else { return trouble == Trouble::NoResponse && is_singled_out };
        paused.cause = cause;
        if trouble == Trouble::PauseRequested {
            paused.requested_until = paused.requested_until.max(now + pause);
            paused.probes.iter_mut().for_each(|probe| probe.at = paused.requested_until);
        } else if !self.probed.is_empty() {
            paused.probes[self.probe].at = paused.requested_until.max(now + pause);
        }
        false
    }
}

/// Also after a cancelled call, so that the next request may probe.
impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        for place in &self.probed {
            if let Some(pause) = self.backoff.state().pause(*place) {
                pause.probes[self.probe].in_flight = false;
            }
        }
    }
}

/// A map that forgets what was not used recently. When the new generation is full, it replaces the old one.
#[derive(Default)]
struct Recent<V> {
    new: HashMap<u64, V>,
    old: HashMap<u64, V>,
}

impl<V> Recent<V> {
    fn get(&mut self, key: u64) -> Option<&mut V> {
        match self.old.remove(&key) {
            Some(value) => Some(self.or_insert(key, || value)),
            None => self.new.get_mut(&key),
        }
    }

    fn or_insert(&mut self, key: u64, value: impl FnOnce() -> V) -> &mut V {
        let known = self.old.remove(&key);
        if self.new.len() >= REMEMBERED && !self.new.contains_key(&key) {
            self.old = std::mem::take(&mut self.new);
        }
        self.new.entry(key).or_insert_with(|| known.unwrap_or_else(value))
    }

    fn remove(&mut self, key: u64) {
        self.new.remove(&key);
        self.old.remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_secs(600);

    fn admit<'a>(backoff: &'a Backoff, record: i64, url: &str) -> Result<Ticket<'a>, Paused> {
        backoff.admit(record, "host", url, PAUSE)
    }

    fn fail(backoff: &Backoff, record: i64, url: &str, trouble: Trouble) -> bool {
        admit(backoff, record, url).unwrap().failed(trouble, format!("error of {record}"), PAUSE)
    }

    #[test]
    fn two_failing_records_pause_a_url_or_a_host() {
        for (trouble, pauses_host) in
            [(Trouble::Connect, true), (Trouble::NoResponse, false), (Trouble::Unavailable, false)]
        {
            let backoff = Backoff::default();
            for record in [1, 1, 1, 2] {
                assert!(!fail(&backoff, record, "a", trouble), "nothing shows that the endpoint works");
            }
            assert_eq!(admit(&backoff, 1, "a").err().unwrap().cause, "error of 2");
            assert_eq!(admit(&backoff, 1, "b").is_err(), pauses_host);
        }
    }

    #[test]
    fn a_new_record_probes_at_once_and_alone() {
        let backoff = Backoff::default();
        let pause = || [1, 2].map(|record| fail(&backoff, record, "a", Trouble::NoResponse));
        pause();
        let cancelled = admit(&backoff, 3, "a").unwrap();
        assert!(admit(&backoff, 4, "a").is_err());
        drop(cancelled);
        admit(&backoff, 4, "a").unwrap().responded();
        assert_eq!(pause(), [true, false], "the second failure pauses the URL again");
        fail(&backoff, 5, "a", Trouble::NoResponse);
        assert!(admit(&backoff, 6, "a").is_err(), "after a failed probe new records wait too");
    }

    #[test]
    fn broken_connections_among_working_ones_pause_nothing_and_count_no_attempt() {
        for trouble in [Trouble::Connect, Trouble::NoResponse] {
            let backoff = Backoff::default();
            let [first, second, third] = [1, 2, 3].map(|record| admit(&backoff, record, "a").unwrap());
            third.responded();
            assert_eq!(
                [first, second].map(|ticket| ticket.failed(trouble, String::new(), PAUSE)),
                [false; 2]
            );
            assert_eq!(fail(&backoff, 1, "a", trouble), trouble == Trouble::NoResponse);
        }
    }

    #[test]
    fn a_requested_pause_outlasts_responses_and_traffic_to_other_urls() {
        let backoff = Backoff::default();
        let earlier = admit(&backoff, 1, "a").unwrap();
        fail(&backoff, 2, "a", Trouble::PauseRequested);
        earlier.responded();
        for other in 0..3 * REMEMBERED {
            admit(&backoff, 3, &other.to_string()).unwrap().responded();
            assert!(other % 1000 != 0 || admit(&backoff, 4, "a").is_err());
        }
        let state = backoff.state();
        assert!(state.places.new.len() + state.places.old.len() <= 2 * REMEMBERED);
    }
}
