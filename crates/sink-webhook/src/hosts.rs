//! Shares the requests of a sink between hosts, by the rule by which an outbox shares calls between handlers.
//!
//! A call that waits here takes the place of one that could serve another host. So it waits only for a host that responds
//! promptly. For a slow one, its record goes back to the table until its turn is likely to come.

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

/// A host whose requests take this long is slow. Below it, deferring a record would cost more than its request.
const SLOW: Duration = Duration::from_millis(100);
/// The longest wait within a call, however prompt the host is.
const LONGEST_WAIT: Duration = Duration::from_secs(1);
const LONGEST_DELAY: Duration = Duration::from_secs(60);

pub(crate) struct Hosts {
    concurrency: usize,
    /// The hosts with requests in flight.
    busy: Mutex<HashMap<String, Host>>,
    freed: Notify,
}

struct Host {
    /// The starts of its requests in flight, oldest first.
    starts: Vec<Instant>,
    /// How long its last request took.
    took: Duration,
    /// When it will have served the records that were deferred.
    backlog_ends: Instant,
}

/// A request in flight.
pub(crate) struct Slot<'a> {
    hosts: &'a Hosts,
    host: &'a str,
    started: Instant,
}

impl Hosts {
    pub(crate) fn new(concurrency: usize) -> Self {
        Self { concurrency, busy: Mutex::default(), freed: Notify::new() }
    }

    /// # Errors
    /// The host has its share, and the record is to come again after this delay.
    pub(crate) async fn slot<'a>(&'a self, host: &'a str) -> Result<Slot<'a>, Duration> {
        let gives_up = Instant::now() + LONGEST_WAIT;
        loop {
            let freed = self.freed.notified();
            if let Some(slot) = self.try_slot(host, gives_up)? {
                return Ok(slot);
            }
            let _ = timeout(SLOW, freed).await;
        }
    }

    fn try_slot<'a>(&'a self, name: &'a str, gives_up: Instant) -> Result<Option<Slot<'a>>, Duration> {
        let (now, mut busy) = (Instant::now(), self.busy());
        let free = self.concurrency.saturating_sub(busy.values().map(|host| host.starts.len()).sum());
        let idle = || Host { starts: Vec::new(), took: Duration::ZERO, backlog_ends: now };
        let host = busy.entry(name.to_owned()).or_insert_with(idle);
        let Some(oldest) = host.starts.first().filter(|_| !may_call(host.starts.len(), free)) else {
            host.starts.push(now);
            return Ok(Some(Slot { hosts: self, host: name, started: now }));
        };
        let latency = host.took.max(now - *oldest);
        if latency < SLOW && now < gives_up {
            return Ok(None);
        }
        let turn = host.backlog_ends.max(now) + latency.div_f64(host.starts.len() as f64);
        host.backlog_ends = turn.min(now + LONGEST_DELAY);
        Err(host.backlog_ends - now)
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
        host.took = self.started.elapsed();
        if host.starts.is_empty() {
            busy.remove(self.host);
        }
        self.hosts.freed.notify_waiters();
    }
}
