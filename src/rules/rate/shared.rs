//! A handler's turns under a rate that all replicas share.
//!
//! The database stores one time, until which calls are reserved. A handler with waiting records advances it by at most 50 ms of calls,
//! or by one call, and thereby gets a turn at each interval. Turns of all handlers are thus an interval apart, and are given out in
//! the order in which they were requested. Dividing the limit among replicas would waste the share of quiet ones.
//!
//! A reservation starts up to 4 % of the period in the past, and a turn that is 8 % of it late is dropped. Periods under a second count
//! as one. Turns count from the response, so calls bunch when the latency falls. A handler therefore forfeits a turn for each interval
//! by which the fall exceeds those 4 %, up to the smaller of the turns used or forfeited in its previous reservation and the size of the
//! new one. All times here count from the same moment.

use std::time::Duration;

use super::Rate;

/// The time that one reservation covers at most, unless it is a single turn. It sets the number of statements.
const SPAN: Duration = Duration::from_millis(50);
/// More handlers than this, on all replicas together, never hold a reservation under one name.
const MOST_RESERVATIONS: u32 = 1_000;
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
pub(super) fn backdated(limit: Rate) -> Duration {
    valid_for(limit) / 2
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

#[derive(Debug)]
pub(crate) struct Turns {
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
}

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
        if self.left == 0 && self.request == Request::None {
            // Slow calls use few turns however many records wait, and the rest would be lost to other replicas.
            let usable = if now < self.grows_until { self.used.saturating_mul(2) } else { self.used };
            let most = u128::from(usable).min(SPAN.as_nanos() / self.interval.as_nanos()) as usize;
            self.request = Request::Wanted(waiting(most).min(most).max(1) as u32);
        }
        let is_due = self.next().is_some_and(|at| at <= now);
        if is_due && !self.grows_until.is_zero() {
            self.grows_until = now + self.valid_for;
        }
        is_due
    }

    /// When the next turn begins.
    pub(crate) fn next(&self) -> Option<Duration> {
        (self.left > 0).then(|| self.expires.saturating_sub(self.valid_for))
    }

    /// Whether a reserved turn has yet to expire.
    pub(super) fn has_any(&self, now: Duration) -> bool {
        self.left > 0 && self.expires + self.interval * (self.left - 1) >= now
    }

    /// Whether its last turns have passed without a call, as they do while other handlers take every free one.
    pub(crate) fn has_missed(&self) -> bool {
        self.has_missed
    }

    /// A call begins.
    pub(crate) fn take(&mut self) {
        (self.left, self.expires) = (self.left.saturating_sub(1), self.expires + self.interval);
        self.used += 1;
        self.has_missed = false;
    }

    /// The turns to reserve, if a request is to be sent.
    pub(crate) fn request(&mut self) -> Option<u32> {
        let Request::Wanted(turns) = self.request else { return None };
        self.request = Request::InFlight(turns);
        Some(turns)
    }

    /// The reservation ends in this many microseconds, which may be negative. They count from the answer, or a slow link
    /// would expire every turn.
    pub(crate) fn reserved(&mut self, ends_in: i64, now: Duration, latency: Duration) {
        let Request::InFlight(turns) = std::mem::replace(&mut self.request, Request::None) else { return };
        // If the last answer was much slower, its calls began late, among the turns of others. Unused turns make up for them.
        let lateness = std::mem::replace(&mut self.latency, latency).saturating_sub(latency + self.backdated);
        let forfeited = (lateness.as_nanos() / self.interval.as_nanos()).min(self.used.min(turns).into());
        let (valid_until, shift) = (now + self.valid_for, Duration::from_micros(ends_in.unsigned_abs()));
        let ends = if ends_in < 0 { valid_until.saturating_sub(shift) } else { valid_until + shift };
        (self.left, self.used, self.grows_until) = (turns, 0, valid_until);
        self.expires = ends.saturating_sub(self.interval * turns);
        (0..forfeited).for_each(|_| self.take());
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
            let time = rate.interval() * turns.request().unwrap();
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
