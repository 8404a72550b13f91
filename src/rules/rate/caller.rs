//! What an account knows of one handler: its limit, and whether and how soon its woken records arrive.

use std::time::Duration;

use super::Rate;
use crate::model::record::Line;

/// How much earlier than its lead a record is woken, at least and at most. A long lead varies more.
const MARGINS: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(200));
/// How much earlier than that a call may sleep, as a rule.
const TOO_EARLY: Duration = Duration::from_millis(500);
/// How much later than that it may arrive before it is overdue.
const GRACE: Duration = Duration::from_millis(40);
/// A lead can double and grow by this many turns with each record, so that one that was held up by a pause wakes few others early.
const LEAD_STEP: u32 = 8;
/// The longest lead, the longest rest, and the longest pause between the wakes of a silent handler.
pub(super) const LONGEST_ABSENCE: Duration = Duration::from_secs(30);
/// If more lines would rest, the cause is likely common to all.
const MOST_RESTING: usize = 64;
/// The least time for which a limit outlasts the last call of its handler.
const LIMIT_LASTS: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Caller {
    /// The line that was last woken.
    pub(super) line: Line,
    /// That of its latest call, and the time of that call. A new owner knows none.
    pub(super) limit: Option<(Rate, Duration)>,
    /// When a record is woken only to learn the limit.
    pub(super) check_at: Duration,
    /// The time from a wake until the call asks: the fetch, and the handler's work before it names the account.
    lead: Duration,
    last_lead: Duration,
    /// The first and the last wake since a record has arrived.
    unanswered: Option<(Duration, Duration)>,
    /// The tenants whose lines rest, and until when.
    resting: Vec<(u32, Duration)>,
    /// The same for all of them.
    rests_until: Duration,
    /// Whether the last woken record has ended without asking.
    is_straying: bool,
}

impl Caller {
    pub(super) fn new(line: Line, check_at: Duration) -> Self {
        let (lead, last_lead, resting, rests_until) = Default::default();
        Self {
            line,
            limit: None,
            check_at,
            lead,
            last_lead,
            unanswered: None,
            resting,
            rests_until,
            is_straying: false,
        }
    }

    /// Whether its limit still applies, although it has no record in line.
    pub(super) fn has_called_lately(&self, now: Duration) -> bool {
        self.limit.is_some_and(|(limit, at)| now < at + LIMIT_LASTS.max(limit.interval()))
    }

    /// How long before its turn a record is woken.
    pub(super) fn head_start(&self) -> Duration {
        self.lead + self.lead.clamp(MARGINS.0, MARGINS.1)
    }

    /// The time after its wake from which a record is no longer expected.
    pub(super) fn overdue_after(&self) -> Duration {
        self.head_start() + GRACE
    }

    /// A handler is *silent* if no record has arrived since an overdue one, as during a pause. It then gets no turns, nor while it
    /// rests.
    pub(super) fn takes_part(&self, now: Duration) -> bool {
        now >= self.rests_until && self.unanswered.is_none_or(|(first, _)| now < first + self.overdue_after())
    }

    /// When its next record is woken without a turn: to learn the limit, or to find out whether it is still silent.
    pub(super) fn next_probe(&self, now: Duration) -> Duration {
        let silent = self.unanswered.filter(|(first, _)| now >= *first + self.overdue_after());
        let again = |(first, last): (Duration, Duration)| {
            last + (last - first).min(LONGEST_ABSENCE).max(self.overdue_after())
        };
        silent.map_or(self.check_at, again).max(self.rests_until)
    }

    pub(super) fn is_resting(&self, line: Line, now: Duration) -> bool {
        self.resting.iter().any(|(tenant, until)| *tenant == line.tenant && now < *until)
    }

    /// When the next rest ends.
    pub(super) fn resumes_at(&self, now: Duration) -> Option<Duration> {
        self.resting
            .iter()
            .map(|(_, until)| *until)
            .chain([self.rests_until])
            .filter(|until| *until > now)
            .min()
    }

    pub(super) fn woke(&mut self, line: Line, now: Duration) {
        self.line = line;
        self.unanswered.get_or_insert((now, now)).1 = now;
    }

    /// A call has asked, so long after its record was woken.
    pub(super) fn asked(&mut self, took: Option<Duration>, interval: Duration) {
        (self.unanswered, self.is_straying) = (None, false);
        let Some(took) = took else { return };
        self.last_lead = took;
        self.lead = match took.checked_sub(self.lead) {
            Some(_) => took.min(2 * self.lead + interval * LEAD_STEP).min(LONGEST_ABSENCE),
            None => self.lead - (self.lead - took) / 8,
        };
    }

    /// A call could not sleep until its turn, so its record may have been woken too early.
    pub(super) fn refused(&mut self) {
        self.lead = self.lead.min(self.last_lead + TOO_EARLY);
    }

    /// A woken record has left its line for another reason. No other of that line is woken during the `rest`.
    pub(super) fn lost(&mut self, line: Line, rest: Duration, now: Duration) {
        self.unanswered = None;
        if rest.is_zero() {
            return;
        }
        let until = now + rest.min(LONGEST_ABSENCE);
        self.resting.retain(|(tenant, until)| *tenant != line.tenant && now < *until);
        match self.resting.len() < MOST_RESTING {
            true => self.resting.push((line.tenant, until)),
            false => self.rests_until = until,
        }
    }

    /// A woken record has ended without asking. Returns how many to wake in its place. Their number doubles until one asks, so a
    /// line drains once the handler has no limit.
    pub(super) fn strayed(&mut self) -> usize {
        self.unanswered = None;
        1 + usize::from(std::mem::replace(&mut self.is_straying, true))
    }
}
