//! What one replica knows of an account whose rate a handler names during its call.
//!
//! The calls take [`Turns`], as those under a shared rate do. But a handler serves many accounts, so a record without a turn must
//! not keep its call. Only the first record that asks for a turn waits for it: within its call if that is brief, and otherwise in
//! the table. The others join a *queue* in the table, from which they return one interval apart and ask again. They own no turn,
//! so downtime causes no flood, and a discard wastes nothing. All times here count from the same moment.

use std::time::Duration;

use super::{
    Rate, next_in_queue,
    shared::{Turns, backdated},
};

/// The longest time for which a record is deferred, and so the time that a raised limit can take to reach it.
const LONGEST_DELAY: Duration = Duration::from_secs(3_600);

/// For how long one key may take all turns while others wait. A change of keys costs round trips, which a high rate would feel.
const STREAK: Duration = Duration::from_secs(1);

/// From this interval on, a turn is reserved only once it is this near. A restart loses a reserved turn, so frequent restarts would
/// otherwise push the next call ever further away.
pub(crate) const NEAR: Duration = Duration::from_secs(10);
/// How long after its turn a slow record aims to return: half of the shortest time for which a turn is valid.
const AFTER_TURN: Duration = Duration::from_millis(40);
/// A record that returns later than this was held up by something else, such as a pause.
const LONGEST_LEAD: Duration = Duration::from_secs(30);
/// The turns after which a lead is forgotten. A long one lets calls wait for their turns, so no record might measure it again.
const LEAD_LASTS: u32 = 32;

/// What a call needs before it may begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    Nothing,
    /// A reservation of this many turns.
    Reservation(u32),
    /// The turn at this time.
    Turn(Duration),
}

#[derive(Debug)]
pub(crate) struct Account {
    rate: Rate,
    turns: Turns,
    /// The last turn for which a record has waited, and a hash of its key.
    awaited: Option<(Duration, u64)>,
    /// When that record is due, if it waits in the table.
    due_at: Option<Duration>,
    /// How long after that the last one asked again: the fetch, and the handler's work before it names the account.
    lead: Duration,
    turns_since_lead: u32,
    /// The end of the reservations, if it was too far away to add one.
    free_at: Duration,
    /// When the last record of the queue returns.
    queue_ends: Duration,
    /// A hash of the key that had the last turn, and since when it has had them all.
    last_key: Option<(u64, Duration)>,
    operator_retries: u64,
}

impl Account {
    pub(crate) fn new(rate: Rate) -> Self {
        let (awaited, queue_ends, last_key, operator_retries) = Default::default();
        let (due_at, lead, free_at) = Default::default();
        Self {
            rate,
            turns: Turns::new(rate),
            awaited,
            due_at,
            lead,
            turns_since_lead: 0,
            free_at,
            queue_ends,
            last_key,
            operator_retries,
        }
    }

    /// Takes a turn for a record of this key, if one is due. No reservation may be in flight.
    pub(crate) fn ask(&mut self, key: u64, now: Duration) -> Need {
        // The call that made the last request may have been dropped.
        self.turns.failed();
        let due_at = self.due_at.take_if(|_| self.awaited.is_some_and(|(_, by)| by == key));
        if let Some(lead) = due_at.map(|at| now.saturating_sub(at)).filter(|lead| *lead <= LONGEST_LEAD) {
            (self.lead, self.turns_since_lead) = (lead, 0);
        }
        if self.turns.is_due(now, |most| most) {
            self.turns.take();
            self.turns_since_lead = self.turns_since_lead.saturating_add(1);
            if self.turns_since_lead > LEAD_LASTS {
                self.lead = Duration::ZERO;
            }
            self.last_key = self.last_key.filter(|(last, _)| *last == key).or(Some((key, now)));
            return Need::Nothing;
        }
        match self.turns.request() {
            Some(_) if self.free_at > now + NEAR => Need::Turn(self.free_at),
            Some(turns) => Need::Reservation(turns),
            None => Need::Turn(self.turns.next().unwrap_or(now)),
        }
    }

    /// Takes the microseconds until the reservations end. Returns whether it is time to add one.
    pub(crate) fn is_near(&mut self, ends_in: i64, now: Duration) -> bool {
        self.free_at = now + Duration::from_micros(ends_in.max(0).unsigned_abs());
        self.free_at <= now + NEAR
    }

    /// The time that a record takes to return from the table and ask again.
    pub(crate) fn lead(&self) -> Duration {
        self.lead
    }

    /// How much earlier than its turn a record must be due.
    fn head_start(&self) -> Duration {
        self.lead.saturating_sub(AFTER_TURN)
    }

    /// The delay of the record that awaits this turn in the table. A turn soon expires, so the record returns early, by its lead
    /// and by half of the time that it may then `sleep`.
    pub(crate) fn defer(&mut self, turn: Duration, now: Duration, sleep: Duration) -> Duration {
        let delay = turn.saturating_sub(now + self.head_start() + sleep / 2);
        self.due_at = Some(now + delay);
        delay
    }

    /// See [`Turns::reserved`].
    pub(crate) fn reserved(&mut self, ends_in: i64, now: Duration, latency: Duration) {
        self.turns.reserved(ends_in, now, latency);
        // An unused limit shows that the queue has lost its records, to a discard or to another replica.
        if self.turns.next().is_some_and(|first| first + backdated(self.rate) * 9 / 10 <= now) {
            self.queue_ends = Duration::ZERO;
        }
    }

    /// Takes the count of retries by operators. A new one may have emptied the queue.
    pub(crate) fn follow_retries(&mut self, retries: u64) {
        if retries > self.operator_retries {
            (self.operator_retries, self.queue_ends, self.awaited) = (retries, Duration::ZERO, None);
            self.free_at = Duration::ZERO;
        }
    }

    /// Whether a record of this key is the one to wait for the turn. After its streak, a key gives way to the queue, or its
    /// backlog would starve the account's other keys.
    pub(crate) fn awaits(&mut self, key: u64, turn: Duration, now: Duration) -> bool {
        let has_had_streak = self.last_key.is_some_and(|(last, since)| last == key && turn >= since + STREAK);
        let gives_way = has_had_streak && self.queue_ends > now;
        let is_taken = self.awaited.is_some_and(|(awaited, by)| awaited == turn && by != key);
        let awaits = !is_taken && !gives_way && turn <= now + LONGEST_DELAY;
        if awaits {
            (self.awaited, self.due_at) = (Some((turn, key)), None);
        }
        awaits
    }

    /// Adds a record to the queue, behind the next `turn`. Returns its delay. `jitter_sample` is a number in `0..1`.
    pub(crate) fn enqueue(&mut self, turn: Duration, now: Duration, jitter_sample: f64) -> Duration {
        let ahead = self.queue_ends.max(turn).saturating_sub(now);
        match next_in_queue(ahead, self.rate.interval(), LONGEST_DELAY) {
            Some(delay) => {
                self.queue_ends = now + delay;
                delay.saturating_sub(self.head_start())
            }
            // Otherwise all that the queue has no room for would return together.
            None => LONGEST_DELAY.mul_f64(1.0 - jitter_sample / 2.0),
        }
    }

    /// Whether forgetting it changes nothing.
    pub(crate) fn is_idle(&self, now: Duration) -> bool {
        self.queue_ends <= now && !self.turns.has_any(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);
    const HALF: Duration = Duration::from_millis(500);

    /// Key 1 has just had a turn, and the next is in half a second.
    fn busy() -> Account {
        let mut account = Account::new(Rate::per_second(2));
        for (ends_in, then) in [(500_000, Need::Nothing), (1_000_000, Need::Turn(NOW + HALF))] {
            assert_eq!(account.ask(1, NOW), Need::Reservation(1));
            account.reserved(ends_in, NOW, Duration::ZERO);
            assert_eq!(account.ask(1, NOW), then);
        }
        account
    }

    #[test]
    fn one_record_awaits_a_turn_and_the_others_return_an_interval_apart() {
        let mut account = busy();
        assert!(account.awaits(1, NOW + HALF, NOW) && !account.awaits(2, NOW + HALF, NOW));
        assert_eq!([0; 3].map(|_| account.enqueue(NOW + HALF, NOW, 0.5)), [2, 3, 4].map(|n| HALF * n));
        assert!(!account.is_idle(NOW + HALF * 3) && account.is_idle(NOW + HALF * 4));
    }

    #[test]
    fn a_key_gives_way_to_the_queue_after_its_streak() {
        let mut account = busy();
        account.enqueue(NOW + HALF, NOW, 0.0);
        assert!(account.awaits(1, NOW + HALF, NOW));
        assert!(!account.awaits(1, NOW + STREAK, NOW) && account.awaits(2, NOW + STREAK, NOW));
    }

    #[test]
    fn a_full_queue_spreads_its_records_until_an_operator_retries() {
        let mut account = busy();
        let longest = (0..10_000).map(|_| account.enqueue(NOW + HALF, NOW, 0.0)).max();
        assert_eq!(longest, Some(LONGEST_DELAY));
        assert_eq!(account.enqueue(NOW + HALF, NOW, 0.5), LONGEST_DELAY * 3 / 4);
        account.follow_retries(1);
        assert_eq!(account.enqueue(NOW + HALF, NOW, 0.5), HALF * 2);
    }

    #[test]
    fn a_late_return_does_not_shorten_the_delays_of_the_queue_for_long() {
        for (late, turns) in [(LONGEST_DELAY, 0), (LONGEST_LEAD, 60)] {
            let mut account = busy();
            assert!(account.awaits(1, NOW + HALF, NOW));
            let mut now = NOW + account.defer(NOW + HALF, NOW, Duration::ZERO) + late;
            account.ask(1, now);
            for _ in 0..turns {
                now += STREAK;
                while let Need::Reservation(turns) = account.ask(1, now) {
                    account.reserved(500_000 * i64::from(turns), now, Duration::ZERO);
                }
            }
            assert_eq!(account.enqueue(now + HALF, now, 0.5), HALF * 2, "{late:?}");
        }
    }

    #[test]
    fn a_dropped_request_is_made_again() {
        let mut account = Account::new(Rate::per_second(2));
        assert_eq!([account.ask(1, NOW), account.ask(2, NOW)], [Need::Reservation(1); 2]);
    }
}
