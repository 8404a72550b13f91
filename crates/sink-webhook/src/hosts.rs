//! Shares the requests of a sink between hosts, by the rule by which an outbox shares calls between handlers.
//!
//! A call that waits here takes the place of one that could serve another host. So it waits only for a host that responds
//! promptly. For a slow one, its record goes back to the table. Deferred records return in a steady stream, faster than
//! any slow host can serve them, and those that find no slot go round again. So a slot that becomes free is soon taken, whatever
//! the requests before it took.
//!
//! Every host gets at least one request, so enough hanging hosts would take them all. [Silent](crate::silence) hosts therefore
//! count as one.
//!
//! A tenant may have as many calls as a host may have requests, so one backlog would fill its host. The requests of a host's other
//! tenants therefore count only in part against a tenant, and each tenant's deferred records return in a stream of their own.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use keylane::{
    Name,
    rules::{fairness::handlers::may_call, rate::next_in_queue},
};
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
/// This many requests of a host's other tenants count as one. Many tenants together then get seven eighths of all requests.
const OTHERS_PER_REQUEST: usize = 3;
/// The concurrency from which the outbox limits the calls of a named tenant.
const TENANTS_LIMITED_FROM: usize = 4;
/// The most tenants of a host with a stream of their own. Further ones share that of the records without a tenant.
const MOST_STREAMS: usize = 64;

/// The host of a request, and the tenant of its record.
#[derive(Clone, Copy)]
pub(crate) struct Applicant<'a> {
    pub(crate) host: &'a str,
    pub(crate) tenant: Option<&'a Name>,
}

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

#[derive(Default)]
struct Host {
    /// Its requests in flight, oldest first.
    requests: Vec<Request>,
    /// How long its last two requests took.
    took: [Duration; 2],
    /// When the last deferred record of each tenant returns.
    backlogs: Vec<(Option<Name>, Instant)>,
}

#[derive(Clone, PartialEq)]
struct Request {
    started: Instant,
    tenant: Option<Name>,
}

impl Host {
    /// A few slow requests among prompt ones do not make it slow.
    fn is_slow(&self, now: Instant) -> bool {
        let median = self.requests.get(self.requests.len() / 2);
        self.took.iter().all(|took| *took >= SLOW)
            || median.is_some_and(|request| now - request.started >= SLOW)
    }

    /// Whether this tenant may send it another request, if `free` of the sink's `concurrency` may begin.
    fn has_room(&self, tenant: Option<&Name>, free: usize, concurrency: usize) -> bool {
        if self.requests.is_empty() {
            return true;
        }
        let own = self.requests.iter().filter(|request| request.tenant.as_ref() == tenant).count();
        let counted = (own + (self.requests.len() - own) / OTHERS_PER_REQUEST).max(1);
        // The outbox limits a named tenant's calls by the same rule. One of them must remain for its other hosts.
        let kept = usize::from(tenant.is_some() && own > 0 && concurrency >= TENANTS_LIMITED_FROM);
        may_call(counted + kept, free.saturating_sub(kept))
    }

    /// Adds a record to the stream of its tenant, `spacing` after the last one. Returns its delay.
    fn defer(&mut self, tenant: Option<&Name>, spacing: Duration, now: Instant) -> Duration {
        let tenant = self.stream_of(tenant, now).cloned();
        let ahead = self.backlog_ends(tenant.as_ref(), now).unwrap_or(now) - now;
        let delay = next_in_queue(ahead, spacing, LONGEST_DELAY).unwrap_or(LONGEST_DELAY);
        self.backlogs.retain(|(of, ends)| *ends > now && *of != tenant);
        self.backlogs.push((tenant, now + delay));
        delay
    }

    fn stream_of<'a>(&self, tenant: Option<&'a Name>, now: Instant) -> Option<&'a Name> {
        tenant.filter(|_| self.backlog_ends(tenant, now).is_some() || self.streams(now) < MOST_STREAMS)
    }

    fn backlog_ends(&self, tenant: Option<&Name>, now: Instant) -> Option<Instant> {
        self.backlogs.iter().find(|(of, ends)| *ends > now && of.as_ref() == tenant).map(|(_, ends)| *ends)
    }

    /// The number of its streams that have records.
    fn streams(&self, now: Instant) -> usize {
        self.backlogs.iter().filter(|(_, ends)| *ends > now).count()
    }
}

/// A request in flight.
pub(crate) struct Slot<'a> {
    hosts: &'a Hosts,
    host: &'a str,
    request: Request,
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

    pub(crate) async fn slot<'a>(&'a self, applicant: Applicant<'a>) -> Result<Slot<'a>, Deferral> {
        let gives_up = Instant::now() + LONGEST_WAIT;
        loop {
            let freed = self.freed.notified();
            if let Some(slot) = self.try_slot(applicant, gives_up)? {
                return Ok(slot);
            }
            let _ = timeout(SLOW, freed).await;
        }
    }

    fn try_slot<'a>(
        &'a self,
        applicant: Applicant<'a>,
        gives_up: Instant,
    ) -> Result<Option<Slot<'a>>, Deferral> {
        let (host, now, mut silence) = (applicant.host, Instant::now(), self.silence());
        if !silence.is_silent(host) {
            return self
                .try_share(applicant, true, gives_up)
                .map_err(|delay| Deferral { delay, is_silent: false });
        }
        let has_turn = silence.has_turn(host, now);
        // A request to a silent host is unlikely to end soon, so no call waits for one.
        let slot = self.try_share(Applicant { host: SILENT, tenant: None }, has_turn, now);
        match slot {
            Ok(_) => silence.take_turn(host),
            Err(delay) if has_turn => silence.keep_turn(host, now + delay),
            Err(_) => {}
        }
        slot.map_err(|delay| Deferral { delay, is_silent: true })
    }

    fn try_share<'a>(
        &'a self,
        Applicant { host: name, tenant }: Applicant<'a>,
        has_turn: bool,
        gives_up: Instant,
    ) -> Result<Option<Slot<'a>>, Duration> {
        let (now, mut busy) = (Instant::now(), self.busy());
        let free = self.concurrency.saturating_sub(busy.values().map(|host| host.requests.len()).sum());
        let streams: usize = busy.values().map(|host| host.streams(now)).sum();
        let host = busy.entry(name.to_owned()).or_default();
        if has_turn && host.has_room(tenant, free, self.concurrency) {
            let request = Request { started: now, tenant: tenant.cloned() };
            host.requests.push(request.clone());
            return Ok(Some(Slot { hosts: self, host: name, request }));
        }
        if !host.is_slow(now) && now < gives_up {
            return Ok(None);
        }
        // All streams share one pace, which bounds the writes that they cost.
        let is_new = host.backlog_ends(host.stream_of(tenant, now), now).is_none();
        let spacing = SLOW.mul_f64((streams + usize::from(is_new)) as f64 / self.concurrency as f64);
        Err(host.defer(tenant, spacing, now))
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
        if let Some(place) = host.requests.iter().position(|request| *request == self.request) {
            host.requests.remove(place);
        }
        host.took = [self.request.started.elapsed(), host.took[0]];
        if host.requests.is_empty() {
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

    const HOST: Applicant<'static> = Applicant { host: "a", tenant: None };

    /// Sends requests of these durations through 32 calls. Returns the time on the paused clock, and the deferrals.
    async fn drain(hosts: &Hosts, millis: impl Iterator<Item = u64>) -> (Duration, usize) {
        let (calls, began) = (&Semaphore::new(32), Instant::now());
        let record = async |takes| {
            let mut deferrals = 0;
            loop {
                let call = calls.acquire().await;
                match hosts.slot(HOST).await {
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
        let _slow = hosts.slot(HOST).await;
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

    #[tokio::test(start_paused = true)]
    async fn a_tenant_keeps_a_call_for_other_hosts_only_where_the_outbox_limits_it() {
        let tenant = Name::from("acme");
        for (concurrency, share) in [(2, 1), (3, 2), (4, 2), (32, 23)] {
            let hosts = Hosts::new(concurrency);
            let mut slots = Vec::new();
            while let Ok(slot) = hosts.slot(Applicant { host: "a", tenant: Some(&tenant) }).await {
                slots.push(slot);
            }
            assert_eq!(slots.len(), share, "of {concurrency}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_deferred_record_does_not_return_behind_the_backlog_of_another_tenant() {
        let names = Vec::from_iter((0..200).map(|number| Name::from(number.to_string())));
        let hosts = Hosts::new(8);
        let mut slots = Vec::new();
        let of = |number: usize| Applicant { host: "a", tenant: Some(&names[number]) };
        for number in 0..7 {
            slots.push(hosts.slot(of(number)).await.ok().unwrap());
        }
        sleep(SLOW).await;
        let delay = async |number| hosts.slot(of(number)).await.err().unwrap().delay;
        for _ in 0..10_000 {
            delay(0).await;
        }
        assert_eq!((delay(0).await, delay(7).await), (LONGEST_DELAY, SLOW / 4));
        for number in 8..200 {
            delay(number).await;
        }
        assert_eq!(hosts.busy()["a"].backlogs.len(), MOST_STREAMS + 1);
    }
}
