//! A handler's turns under a rate that all replicas share.
//!
//! The database stores one time, until which calls are reserved. A handler with waiting records advances it by at most 50 ms of calls,
//! or by one call, and thereby gets a turn at each interval. Turns of all handlers are thus an interval apart, and are given out in
//! the order in which they were requested. Dividing the limit among replicas would waste the share of quiet ones.
//!
//! A reservation starts up to 4 % of the period in the past, and a turn that is 8 % of it late is dropped. Periods under a second count
//! as one. Turns count from the response, so calls bunch when the latency falls. A handler therefore forfeits a turn for each interval
//! by which the fall exceeds those 4 %, up to the smaller of the turns used or forfeited in its previous reservation and the size of the
//! new one.
//!
//! A restart loses a reserved turn, so frequent restarts would push a slow rate's next call ever further away. Such a turn is
//! therefore reserved only once it is near, and until then the stored time is only read. All times here count from the same moment.

use std::time::Duration;

use super::Rate;

/// The time that one reservation covers at most, unless it is a single turn. It sets the number of statements.
const SPAN: Duration = Duration::from_millis(50);
/// More handlers than this, on all replicas together, never hold a reservation under one name.
const MOST_RESERVATIONS: u32 = 1_000;
/// From this interval on, a turn is reserved only once it is at most this far away, and at least half as far.
const NEAR: Duration = Duration::from_secs(10);
/// The longest time between two reads of a slow rate, whose row an operator may have deleted.
const READ_EVERY: Duration = Duration::from_secs(60);
/// The most that other replicas are assumed to slow this one down.
const MOST_SHARERS: f64 = 16.0;
/// A row is deleted this long after its reservations have ended.
pub(crate) const PURGED_AFTER: Duration = Duration::from_hours(7 * 24);
const SECOND: Duration = Duration::from_secs(1);
const YEAR: Duration = Duration::from_secs(366 * 86_400);

/// The time in which the calls may exceed the limit by a tenth plus one. Timers are too coarse for less than a second.
pub(crate) fn window(limit: Rate) -> Duration {
    limit.period().clamp(SECOND, YEAR)
}

/// How long a turn stays valid. Late turns add to those of the next window, so this is less than its tenth.
fn valid_for(limit: Rate) -> Duration {
    window(limit) * 8 / 100
}

/// How long a call may still wait once it has taken its turn: the rest of the tenth.
pub(crate) fn slack(limit: Rate) -> Duration {
    window(limit) / 10 - valid_for(limit)
}

/// How far in the past a reservation may begin. An unused limit thus allows a burst, and the round trip between two
/// reservations costs no turns.
fn backdated(limit: Rate) -> Duration {
    (valid_for(limit) / 2).min(PURGED_AFTER / 2)
}

/// What the database does for a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reservation {
    /// The time that it adds.
    pub(crate) time: Duration,
    /// How far in the past it may begin.
    pub(crate) backdated: Duration,
    /// A stored time that is further ahead is dropped. It is left from a clock that has gone back, or from a much lower limit.
    pub(crate) horizon: Duration,
}

impl Reservation {
    pub(crate) fn new(limit: Rate, turns: u32) -> Self {
        let interval = interval(limit);
        Self {
            time: interval.saturating_mul(turns),
            backdated: backdated(limit),
            horizon: interval.max(SPAN).saturating_mul(MOST_RESERVATIONS),
        }
    }
}

fn interval(limit: Rate) -> Duration {
    limit.interval().max(Duration::from_nanos(1))
}

/// A turn that a call has taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Turn {
    expires: Duration,
}

impl Turn {
    pub(crate) fn has_expired(self, now: Duration) -> bool {
        self.expires < now
    }
}

#[derive(Debug)]
pub(crate) struct Turns {
    /// That of the next reservation. The three times below are of the current one.
    limit: Rate,
    interval: Duration,
    valid_for: Duration,
    backdated: Duration,
    /// The turns of the current reservation that are neither used nor expired.
    left: u32,
    /// When the first of them expires.
    expires: Duration,
    used: u32,
    /// Until this time, the next reservation is twice as large. Zero once a turn has expired.
    grows_until: Duration,
    request: Request,
    /// How long the database took to answer the current reservation.
    latency: Duration,
    /// Whether a whole reservation has expired unused since the last call.
    has_missed: bool,
    /// Turns that were given back, and are taken first.
    returned: Vec<Turn>,
    /// By how much other users of the rate have lengthened the time between two turns.
    sharers: f64,
    /// Since when a slow rate has been read, and when it is read again.
    reading: Option<(Duration, Duration)>,
    /// How much earlier a slow turn is reserved, because its call must be prepared.
    pub(super) head_start: Duration,
}

/// A request for no turns is a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    None,
    Wanted(u32),
    InFlight(u32),
}

impl Turns {
    pub(crate) fn new(rate: Rate) -> Self {
        let (expires, grows_until, latency) = Default::default();
        Self {
            limit: rate,
            interval: interval(rate),
            valid_for: valid_for(rate),
            backdated: backdated(rate),
            left: 0,
            expires,
            used: 0,
            grows_until,
            request: Request::None,
            latency,
            has_missed: false,
            returned: Vec::new(),
            sharers: 1.0,
            reading: None,
            head_start: Duration::ZERO,
        }
    }

    pub(crate) fn limit(&self) -> Rate {
        self.limit
    }

    /// Applies from the next reservation on, so that a limit which differs in each call loses no turn.
    pub(crate) fn set_limit(&mut self, limit: Rate, now: Duration) {
        if interval(limit) < interval(std::mem::replace(&mut self.limit, limit)) {
            self.reading = self.reading.map(|(since, _)| (since, now));
            // The database drops such a turn too.
            if self.next() > Some(now + Reservation::new(limit, 1).horizon) {
                self.left = 0;
            }
        }
    }

    /// Whether a call that is otherwise ready may begin. Without a turn, it asks for more. `waiting` counts the records
    /// that wait, and may stop at its argument.
    pub(crate) fn is_due(&mut self, now: Duration, waiting: impl FnOnce(usize) -> usize) -> bool {
        while self.left > 0 && self.expires < now {
            (self.left, self.expires, self.grows_until) =
                (self.left - 1, self.expires + self.interval, Duration::ZERO);
            self.has_missed |= self.left == 0 && self.used == 0;
        }
        self.returned.retain(|turn| !turn.has_expired(now));
        let needs_more = self.next().is_none() && self.request == Request::None;
        if needs_more && interval(self.limit) >= NEAR {
            if self.reading.get_or_insert((now, now)).1 <= now {
                self.request = Request::Wanted(0);
            }
        } else if needs_more {
            self.reading = None;
            // Slow calls use few turns however many records wait, and the rest would be lost to other replicas.
            let usable = if now < self.grows_until { self.used.saturating_mul(2) } else { self.used };
            let most = u128::from(usable).min(SPAN.as_nanos() / interval(self.limit).as_nanos()) as usize;
            self.request = Request::Wanted(waiting(most).min(most).max(1) as u32);
        }
        let is_due = self.next().is_some_and(|at| at <= now);
        if is_due && !self.grows_until.is_zero() {
            self.grows_until = now + self.valid_for;
        }
        is_due
    }

    /// When the next turn begins, if one is reserved.
    pub(crate) fn next(&self) -> Option<Duration> {
        let expires = self.returned.last().map(|turn| turn.expires);
        Some(expires.or((self.left > 0).then_some(self.expires))?.saturating_sub(self.valid_for))
    }

    /// When the next turn begins, or a slow rate is read again. No call begins earlier.
    pub(crate) fn resumes_at(&self) -> Duration {
        self.next().or(self.reading.map(|(_, again)| again)).unwrap_or_default()
    }

    /// The time between two turns of this replica, as far as its last reservation tells.
    pub(crate) fn pace(&self) -> Duration {
        interval(self.limit).mul_f64(self.sharers)
    }

    /// When the turn begins that has this many before it. Beyond the reserved ones it is an estimate.
    pub(crate) fn nth(&self, before: u32) -> Duration {
        let Some(before) = before.checked_sub(self.returned.len() as u32) else { return self.resumes_at() };
        if self.left == 0 {
            let further = before + u32::from(!self.returned.is_empty());
            return self.resumes_at() + self.pace() * further;
        }
        let reserved = before.min(self.left - 1);
        self.expires.saturating_sub(self.valid_for)
            + self.interval * reserved
            + self.pace() * (before - reserved)
    }

    /// The times at which the next turn begins, has been due for a while, and has expired.
    pub(crate) fn changes_at(&self, due_for: Duration) -> [Duration; 3] {
        [Duration::ZERO, due_for, self.valid_for + Duration::from_nanos(1)]
            .map(|after| self.resumes_at() + after)
    }

    pub(crate) fn is_in_flight(&self) -> bool {
        matches!(self.request, Request::InFlight(_))
    }

    /// When the last reserved turn expires. `None` while a request is in flight.
    pub(crate) fn unused_from(&self) -> Option<Duration> {
        let last = self.left.checked_sub(1).map(|further| self.expires + self.interval * further);
        let last = self.returned.iter().map(|turn| turn.expires).chain(last).max();
        (!self.is_in_flight()).then(|| last.unwrap_or_default())
    }

    /// Whether its last turns have passed without a call, as they do while other handlers take every free one.
    pub(crate) fn has_missed(&self) -> bool {
        self.has_missed
    }

    /// A call begins.
    pub(crate) fn take(&mut self) -> Turn {
        self.has_missed = false;
        self.returned.pop().unwrap_or_else(|| self.take_reserved())
    }

    fn take_reserved(&mut self) -> Turn {
        let turn = Turn { expires: self.expires };
        (self.left, self.expires) = (self.left.saturating_sub(1), self.expires + self.interval);
        self.used += 1;
        turn
    }

    /// The call has sent nothing, so another may have its turn while that is valid.
    pub(crate) fn give_back(&mut self, turn: Turn, now: Duration) {
        // One of a former limit with a longer period would seem to lie ahead.
        self.returned.extend(Some(turn).filter(|turn| turn.expires <= now + self.valid_for));
    }

    /// The turns to reserve, if a request is to be sent.
    pub(crate) fn request(&mut self) -> Option<u32> {
        let Request::Wanted(turns) = self.request else { return None };
        self.request = Request::InFlight(turns);
        (self.interval, self.valid_for, self.backdated) =
            (interval(self.limit), valid_for(self.limit), backdated(self.limit));
        Some(turns)
    }

    /// A slow rate is free after this time. The replica that has waited longest reserves earliest, so replicas take turns.
    fn read(&mut self, free_in: Duration, now: Duration) {
        let since = self.reading.map_or(now, |(since, _)| since);
        let intervals = (now + free_in).saturating_sub(since).div_duration_f64(self.interval);
        let near = NEAR.mul_f64(1.0 - 2.0 / (intervals + 4.0)) + self.head_start;
        self.sharers = intervals.clamp(1.0, MOST_SHARERS);
        match free_in.checked_sub(near).filter(|pause| !pause.is_zero()) {
            Some(pause) => self.reading = Some((since, now + pause.min(READ_EVERY))),
            None => (self.request, self.reading) = (Request::Wanted(1), None),
        }
    }

    /// The reservation ends in this many microseconds, which may be negative. They count from the answer, or a slow link
    /// would expire every turn.
    pub(crate) fn reserved(&mut self, ends_in: i64, now: Duration, latency: Duration) {
        let Request::InFlight(turns) = std::mem::replace(&mut self.request, Request::None) else { return };
        let ahead = Duration::from_micros(ends_in.max(0).unsigned_abs());
        if turns == 0 {
            return self.read(ahead, now);
        }
        if self.interval < NEAR {
            let sharers = ahead.saturating_sub(self.interval).div_duration_f64(self.interval * turns);
            self.sharers = sharers.clamp(1.0, MOST_SHARERS);
        }
        // If the last answer was much slower, its calls began late, among the turns of others. Unused turns make up for them.
        let lateness = std::mem::replace(&mut self.latency, latency).saturating_sub(latency + self.backdated);
        let forfeited = (lateness.as_nanos() / self.interval.as_nanos()).min(self.used.min(turns).into());
        let (valid_until, shift) = (now + self.valid_for, Duration::from_micros(ends_in.unsigned_abs()));
        let ends = if ends_in < 0 { valid_until.saturating_sub(shift) } else { valid_until + shift };
        (self.left, self.used, self.grows_until) = (turns, 0, valid_until);
        self.expires = ends.saturating_sub(self.interval * turns);
        for _ in 0..forfeited {
            self.take_reserved();
            self.has_missed = false;
        }
    }

    pub(crate) fn failed(&mut self) {
        (self.request, self.has_missed) = (Request::None, false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The calls that each one-turn reservation allows, if its answer takes this many milliseconds.
    fn calls(rate: Rate, latencies: [u64; 4]) -> [u32; 4] {
        let (mut turns, mut now) = (Turns::new(rate), Duration::ZERO);
        latencies.map(Duration::from_millis).map(|latency| {
            assert!(!turns.is_due(now, |_| 1));
            let mut count = turns.request().unwrap();
            if count == 0 {
                turns.reserved(0, now, latency);
                count = turns.request().unwrap();
            }
            let time = rate.interval() * count;
            now += latency;
            turns.reserved(time.as_micros() as i64, now, latency);
            let is_due = turns.is_due(now, |_| 1);
            if is_due {
                turns.take();
            }
            is_due.into()
        })
    }

    #[test]
    fn a_late_call_costs_one_turn_once_the_latency_falls() {
        assert_eq!(calls(Rate::per_second(30), [200, 200, 1, 1]), [1, 1, 0, 1]);
    }

    #[test]
    fn no_more_turns_are_forfeited_than_were_used() {
        let (mut turns, late) = (Turns::new(Rate::per_second(1_000)), Duration::from_millis(400));
        turns.is_due(Duration::ZERO, |most| most);
        turns.request();
        turns.reserved(1_000, late, late);
        turns.take();
        turns.is_due(late, |most| most);
        assert_eq!(turns.request(), Some(2));
        turns.reserved(2_000, late, Duration::ZERO);
        assert_eq!(turns.left, 1);
    }

    #[test]
    fn distance_and_jitter_cost_no_turn() {
        for latencies in [[200; 4], [1, 200, 400, 400], [40, 1, 40, 1], [200, 160, 200, 160]] {
            assert_eq!(calls(Rate::per_second(1_000), latencies), [1; 4], "{latencies:?}");
        }
        assert_eq!(calls(Rate::per_minute(1), [1, 4_000, 1, 1]), [1; 4]);
    }
}
