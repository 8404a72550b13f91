//! Shares the requests of a sink between hosts, by the rule by which an outbox shares calls between handlers.
//!
//! A call that waits here takes the place of one that could serve another host. So it waits only for a host that responds
//! promptly. For a slow one, its record goes back to the table. Deferred records return in a steady stream, faster than
//! any slow host can serve them, and those that find no slot go round again. So a slot that becomes free is soon taken, whatever
//! the requests before it took.
//!
//! Every host gets at least one request, so enough hanging hosts would take them all. [Silent](crate::silence) hosts therefore
//! count as one.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use keylane::rules::sharing::may_call;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use crate::silence::Silence;

/// A host whose requests take this long is slow. Below it, deferring a record would cost more than its request.
const SLOW: Duration = Duration::from_millis(100);
/// The longest wait within a call, however prompt the host is.
const LONGEST_WAIT: Duration = Duration::from_secs(1);
const LONGEST_DELAY: Duration = Duration::from_secs(60);
/// The name of the share of all silent hosts. No host has it.
const SILENT: &str = "";

pub(crate) struct Hosts {
    concurrency: usize,
    /// The hosts with requests in flight.
    busy: Mutex<HashMap<String, Host>>,
    /// Locked before `busy`.
    silence: Mutex<Silence>,
    freed: Notify,
}

/// The host has its share, and the record is to come again after a delay.
pub(crate) struct Deferral {
    pub(crate) delay: Duration,
    pub(crate) is_silent: bool,
}

struct Host {
    /// The starts of its requests in flight, oldest first.
    starts: Vec<Instant>,
    /// How long its last two requests took.
    took: [Duration; 2],
    /// When the last of its deferred records returns.
    backlog_ends: Instant,
}

impl Host {
    /// A few slow requests among prompt ones do not make it slow.
    fn is_slow(&self, now: Instant) -> bool {
        let median = self.starts.get(self.starts.len() / 2);
        self.took.iter().all(|took| *took >= SLOW) || median.is_some_and(|started| now - *started >= SLOW)
    }
}

/// A request in flight.
pub(crate) struct Slot<'a> {
    hosts: &'a Hosts,
    host: &'a str,
    started: Instant,
}

impl Hosts {
    pub(crate) fn new(concurrency: usize) -> Self {
        Self { concurrency, busy: Mutex::default(), silence: Mutex::default(), freed: Notify::new() }
    }

    pub(crate) fn responded(&self, host: &str) {
        self.silence().responded(host, Instant::now());
    }

    pub(crate) fn unanswered(&self, host: &str, started: Instant) {
        self.silence().unanswered(host, started, Instant::now());
    }

    pub(crate) async fn slot<'a>(&'a self, host: &'a str) -> Result<Slot<'a>, Deferral> {
        let gives_up = Instant::now() + LONGEST_WAIT;
        loop {
            let freed = self.freed.notified();
            if let Some(slot) = self.try_slot(host, gives_up)? {
                return Ok(slot);
            }
            let _ = timeout(SLOW, freed).await;
        }
    }

    fn try_slot<'a>(&'a self, host: &'a str, gives_up: Instant) -> Result<Option<Slot<'a>>, Deferral> {
        let (now, mut silence) = (Instant::now(), self.silence());
        if !silence.is_silent(host) {
            return self
                .try_share(host, true, gives_up)
                .map_err(|delay| Deferral { delay, is_silent: false });
        }
        let has_turn = silence.has_turn(host, now);
        // A request to a silent host is unlikely to end soon, so no call waits for one.
        let slot = self.try_share(SILENT, has_turn, now);
        match slot {
            Ok(_) => silence.take_turn(host),
            Err(delay) if has_turn => silence.keep_turn(host, now + delay),
            Err(_) => {}
        }
        slot.map_err(|delay| Deferral { delay, is_silent: true })
    }

    fn try_share<'a>(
        &'a self,
        name: &'a str,
        has_turn: bool,
        gives_up: Instant,
    ) -> Result<Option<Slot<'a>>, Duration> {
        let (now, mut busy) = (Instant::now(), self.busy());
        let free = self.concurrency.saturating_sub(busy.values().map(|host| host.starts.len()).sum());
        let others = busy.iter().filter(|(other, host)| *other != name && host.backlog_ends > now).count();
        let idle = || Host { starts: Vec::new(), took: Default::default(), backlog_ends: now };
        let host = busy.entry(name.to_owned()).or_insert_with(idle);
        if has_turn && (host.starts.is_empty() || may_call(host.starts.len(), free)) {
            host.starts.push(now);
            return Ok(Some(Slot { hosts: self, host: name, started: now }));
        }
        if !host.is_slow(now) && now < gives_up {
            return Ok(None);
        }
        // The hosts with a backlog share the stream, which bounds the writes that it costs.
        let turn = host.backlog_ends.max(now) + SLOW.mul_f64((others + 1) as f64 / self.concurrency as f64);
        host.backlog_ends = turn.min(now + LONGEST_DELAY);
        Err(host.backlog_ends - now)
    }

    fn silence(&self) -> MutexGuard<'_, Silence> {
        self.silence.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn busy(&self) -> MutexGuard<'_, HashMap<String, Host>> {
        self.busy.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut busy = self.hosts.busy();
        let Some(host) = busy.get_mut(self.host) else { return };
        if let Some(place) = host.starts.iter().position(|started| *started == self.started) {
            host.starts.remove(place);
        }
        host.took = [self.started.elapsed(), host.took[0]];
        if host.starts.is_empty() {
            busy.remove(self.host);
        }
        self.hosts.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt, stream::FuturesUnordered};
    use tokio::{sync::Semaphore, time::sleep};

    use super::*;

    /// Sends requests of these durations through 32 calls. Returns the time on the paused clock, and the deferrals.
    async fn drain(hosts: &Hosts, millis: impl Iterator<Item = u64>) -> (Duration, usize) {
        let (calls, began) = (&Semaphore::new(32), Instant::now());
        let record = async |takes| {
            let mut deferrals = 0;
            loop {
                let call = calls.acquire().await;
                match hosts.slot("a").await {
                    Ok(_slot) => {
                        sleep(Duration::from_millis(takes)).await;
                        return deferrals;
                    }
                    Err(Deferral { delay, .. }) => {
                        drop(call);
                        deferrals += 1;
                        sleep(delay.max(SLOW)).await;
                    }
                }
            }
        };
        let deferrals: Vec<usize> = FuturesUnordered::from_iter(millis.map(record)).collect().await;
        (began.elapsed(), deferrals.iter().sum())
    }

    #[tokio::test(start_paused = true)]
    async fn one_slow_request_defers_nothing() {
        let hosts = Hosts::new(32);
        let _slow = hosts.slot("a").await;
        sleep(Duration::from_secs(4)).await;
        let (took, deferrals) = drain(&hosts, (0..300).map(|_| 20)).await;
        assert!(took < Duration::from_millis(400) && deferrals == 0, "{took:?}, {deferrals}");
    }

    /// The requests add up to 16.5 s for each of the 24 slots, and the last may take 5 s.
    #[tokio::test(start_paused = true)]
    async fn a_slow_host_keeps_its_share_busy() {
        let millis = (0..2_000).map(|number| if number % 100 == 0 { 5_000 } else { 150 });
        let (took, deferrals) = drain(&Hosts::new(32), millis).await;
        assert!(took < Duration::from_secs(22) && deferrals < 7_000, "{took:?}, {deferrals}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_host_that_recovers_is_not_left_idle() {
        let millis = (0..900).map(|number| if number < 24 { 8_000 } else { 20 });
        let (took, _) = drain(&Hosts::new(32), millis).await;
        assert!(took < Duration::from_secs(12), "{took:?}");
    }
}
