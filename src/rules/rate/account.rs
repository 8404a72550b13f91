//! Who gets the turns of an account on one replica.
//!
//! The turns go round among the [lines](super::lines) of its handlers and tenants, and within each to the record that has waited
//! longest. A handler serves many accounts, so a call sleeps for its turn only briefly. Otherwise its record waits in the table,
//! and is woken just before its turn. Waiting records own no turns, so downtime causes no flood, and a discard wastes nothing.
//!
//! All times here count from the same moment.

use std::{collections::VecDeque, time::Duration};

use super::{
    Rate,
    caller::{Caller, LONGEST_ABSENCE},
    lines::{Lines, Member},
    shared::{Turn, Turns},
};
use crate::model::record::{Line, RecordId};

/// The most records that are woken and have not arrived.
pub(crate) const MOST_WOKEN: usize = 1_000;
/// A turn that has been due for this long is also offered to the next line.
const UNCLAIMED_AFTER: Duration = Duration::from_millis(20);
/// The pause after a reservation has failed.
const ERROR_PAUSE: Duration = Duration::from_secs(1);
/// What an estimate adds to a record's turn, so that the record is woken first.
const ESTIMATE_MARGIN: Duration = Duration::from_secs(5);

/// A call that wants a turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asking {
    pub(crate) member: Member,
    pub(crate) limit: Rate,
    /// How long it may sleep. `None` allows only the time that its return from the table would take.
    pub(crate) patience: Option<Duration>,
    /// When to learn the limit again, if no other call has told it by then.
    pub(crate) check_at: Duration,
}

/// How a record has left its line without a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// It has ended, or gone on, without asking.
    Unasked,
    /// Its call has failed before it asked. An open circuit would do the same to the others, for this long.
    Failed(Duration),
    /// It was discarded, or belongs to another replica now.
    Gone,
}

/// What has been decided, for the caller to carry out.
#[derive(Debug, Default)]
pub(crate) struct Steps {
    pub(crate) granted: Vec<(RecordId, Turn)>,
    /// These calls end, and their records wait in the table.
    pub(crate) refused: Vec<RecordId>,
    pub(crate) woken: Vec<RecordId>,
    /// The turns to reserve.
    pub(crate) request: Option<(Rate, u32)>,
}

#[derive(Debug, Default)]
pub(crate) struct Account {
    lines: Lines,
    callers: Vec<Caller>,
    /// `None` until a call has told the limit.
    turns: Option<Turns>,
    /// The turns of calls that still wait for another account.
    lent: Vec<(RecordId, Turn)>,
    /// The refused records whose deferral is not stored yet, and since when they are counted. A handler can swallow a refusal.
    joining: usize,
    joining_since: Duration,
    failed_until: Duration,
}

impl Account {
    /// Adds a call. It sleeps until [`step`](Self::step) decides, unless it is refused at once.
    pub(crate) fn ask(&mut self, asking: Asking, now: Duration, steps: &mut Steps) {
        let Asking { member, limit, patience, check_at } = asking;
        let woken_at = self.lines.woken.remove(&member);
        self.lines.waiting.remove(&member);
        let caller = self.caller(member.line, check_at);
        (caller.limit, caller.check_at) = (Some((limit, now)), check_at);
        caller.asked(woken_at.map(|at| now - at), limit.interval());
        let until = now + patience.unwrap_or(caller.head_start());
        self.apply_limits(now);
        let is_behind = woken_at.is_none() && self.lines.head(member.line).is_some_and(|head| head < member);
        // A turn that nobody sleeps for would only expire.
        let is_free = self.lines.sleeping.is_empty() && self.has_turn(now);
        match is_free || !is_behind && !self.has_failed(now) {
            true => drop(self.lines.sleeping.insert(member, until)),
            false => steps.refused.push(member.record),
        }
    }

    /// A sleeping call was dropped.
    pub(crate) fn withdraw(&mut self, member: &Member) {
        self.lines.sleeping.remove(member);
    }

    /// The call keeps its turn while it waits for another account. Once the turn has expired, no further one is granted until
    /// [`settle`](Self::settle), or the late calls would begin together.
    pub(crate) fn lend(&mut self, record: RecordId, turn: Turn) {
        self.lent.push((record, turn));
    }

    /// The call has used the turn that it kept, or gives it back.
    pub(crate) fn settle(&mut self, record: RecordId, is_used: bool, now: Duration) {
        for (_, turn) in self.lent.extract_if(.., |(of, _)| *of == record) {
            self.turns.iter_mut().filter(|_| !is_used).for_each(|turns| turns.give_back(turn, now));
        }
    }

    /// When a record that has just been refused returns if nobody wakes it: after a restart in claimed mode, or a rollback.
    pub(crate) fn estimate(&mut self, now: Duration) -> Duration {
        if self.joining == 0 || now > self.joining_since + LONGEST_ABSENCE {
            (self.joining, self.joining_since) = (0, now);
        }
        self.joining += 1;
        let Some(turns) = &self.turns else { return ESTIMATE_MARGIN };
        let ahead = u32::try_from(self.lines.len() + self.joining).unwrap_or(u32::MAX);
        let first = turns.resumes_at().saturating_sub(now);
        first + turns.pace().saturating_mul(ahead.saturating_add(ahead / 4)) + ESTIMATE_MARGIN
    }

    /// A record waits in the table. If its handler is new here, its limit is learned at `check_at`.
    pub(crate) fn join(&mut self, member: Member, check_at: Duration) {
        self.joining = self.joining.saturating_sub(1);
        self.caller(member.line, check_at);
        self.lines.waiting.insert(member);
    }

    /// A new owner begins the rotation after this line. Always beginning with the first would favour it in each deploy.
    pub(crate) fn begin_after(&mut self, line: Line) {
        self.lines.last_served = line;
    }

    pub(crate) fn leave(&mut self, member: &Member, how: Departure, now: Duration, steps: &mut Steps) {
        self.lines.waiting.remove(member);
        if self.lines.woken.remove(member).is_none() {
            return;
        }
        let caller = self.caller(member.line, now);
        let successors = match how {
            Departure::Unasked => caller.strayed(),
            Departure::Failed(rest) => {
                caller.lost(member.line, rest, now);
                0
            }
            Departure::Gone => {
                caller.lost(member.line, Duration::ZERO, now);
                usize::from(caller.limit.is_none())
            }
        };
        (0..successors).for_each(|_| self.wake_next_of(member.line, now, steps));
    }

    /// The records that wait behind this one, also in other lines.
    pub(crate) fn behind(&self, member: &Member) -> impl Iterator<Item = RecordId> {
        let waiting = &self.lines.waiting;
        waiting.range(member..).chain(waiting.range(..member)).map(|member| member.record)
    }

    /// See [`Turns::reserved`].
    pub(crate) fn reserved(&mut self, ends_in: i64, now: Duration, latency: Duration) {
        self.turns.iter_mut().for_each(|turns| turns.reserved(ends_in, now, latency));
    }

    /// A reservation has failed. No call sleeps for the next one.
    pub(crate) fn failed(&mut self, now: Duration, steps: &mut Steps) {
        self.failed_until = now + ERROR_PAUSE;
        self.turns.iter_mut().for_each(Turns::failed);
        steps
            .refused
            .extend(std::mem::take(&mut self.lines.sleeping).into_keys().map(|member| member.record));
    }

    pub(crate) fn has_failed(&self, now: Duration) -> bool {
        now < self.failed_until
    }

    /// Whether a refused record is about to join. If its limit were forgotten, it would be woken at once to tell it.
    pub(crate) fn expects_records(&self) -> bool {
        self.joining > 0
    }

    /// From when on forgetting it loses no turn and no record. `None` while it has records or a request.
    pub(crate) fn idle_from(&self) -> Option<Duration> {
        let is_unused = self.lines.len() == 0 && self.lent.is_empty();
        let last_call = self.callers.iter().filter_map(|caller| Some(caller.limit?.1)).max();
        let unused_from = self.turns.as_ref().map_or(Some(Duration::ZERO), Turns::unused_from)?;
        is_unused.then(|| unused_from.max(last_call.unwrap_or_default()))
    }

    /// Decides what is due now. Returns when to ask again, unless something else happens first. `check_every` is the time after
    /// which a limit is learned again.
    pub(crate) fn step(
        &mut self,
        now: Duration,
        check_every: Duration,
        steps: &mut Steps,
    ) -> Option<Duration> {
        for (member, _) in self.lines.woken.extract_if(.., |_, at| now >= *at + LONGEST_ABSENCE) {
            self.lines.waiting.insert(member);
        }
        self.apply_limits(now);
        self.serve(now, steps);
        let is_wanted =
            !self.lines.sleeping.is_empty() || !self.lines.in_turn(1, &self.callers, now).is_empty();
        let mut times = Vec::new();
        if is_wanted {
            self.reserve(now, steps);
            self.refuse_the_impatient(now, steps);
            times.extend(self.deal(now, steps));
            times.extend(self.turns.iter().flat_map(|turns| turns.changes_at(UNCLAIMED_AFTER)));
            times.extend(self.lines.sleeping.values().chain([&self.failed_until]));
        }
        for at in 0..self.callers.len() {
            times.extend(self.probe(at, now, check_every, steps));
            times.extend(self.callers[at].resumes_at(now));
        }
        for (member, at) in &self.lines.woken {
            times.extend(self.find(member.line.handler).map(|caller| *at + caller.overdue_after()));
            times.push(*at + LONGEST_ABSENCE);
        }
        times.into_iter().filter(|at| *at > now).min()
    }

    fn find(&self, handler: u16) -> Option<&Caller> {
        self.callers.iter().find(|caller| caller.line.handler == handler)
    }

    fn caller(&mut self, line: Line, check_at: Duration) -> &mut Caller {
        let found = self.callers.iter().position(|caller| caller.line.handler == line.handler);
        let at = found.unwrap_or_else(|| {
            self.callers.reserve_exact(1);
            self.callers.push(Caller::new(line, check_at));
            self.callers.len() - 1
        });
        &mut self.callers[at]
    }

    /// Each handler's latest limit counts, and the strictest of those applies.
    fn apply_limits(&mut self, now: Duration) {
        let lines = &self.lines;
        self.callers.retain(|caller| caller.has_called_lately(now) || lines.has_any_of(caller.line.handler));
        let limits = self.callers.iter().filter_map(|caller| Some(caller.limit?.0));
        if let Some(limit) = limits.max_by_key(|limit| (limit.interval(), std::cmp::Reverse(limit.period())))
        {
            self.turns.get_or_insert_with(|| Turns::new(limit)).set_limit(limit, now);
        }
    }

    fn has_turn(&mut self, now: Duration) -> bool {
        let is_overdue = self.lent.iter().any(|(_, turn)| turn.has_expired(now));
        !is_overdue && self.turns.as_mut().is_some_and(|turns| turns.is_due(now, |most| most))
    }

    fn serve(&mut self, now: Duration, steps: &mut Steps) {
        while let Some(member) = self.lines.next_sleeper()
            && self.has_turn(now)
        {
            self.lines.sleeping.remove(&member);
            self.lines.last_served = member.line;
            steps.granted.extend(self.turns.as_mut().map(|turns| (member.record, turns.take())));
        }
    }

    fn reserve(&mut self, now: Duration, steps: &mut Steps) {
        if !self.has_failed(now)
            && let Some(turns) = &mut self.turns
        {
            turns.head_start = self.callers.iter().map(Caller::head_start).max().unwrap_or_default();
            turns.is_due(now, |most| most);
            steps.request = turns.request().map(|count| (turns.limit(), count));
        }
    }

    /// Ends the calls whose turn cannot come in time. While a reservation is in flight, nobody knows.
    fn refuse_the_impatient(&mut self, now: Duration, steps: &mut Steps) {
        let Some(turns) = self.turns.as_ref().filter(|turns| !turns.is_in_flight()) else { return };
        let (callers, mut ahead) = (&mut self.callers, (Line::default(), 0));
        self.lines.sleeping.retain(|member, until| {
            ahead = if ahead.0 == member.line { ahead } else { (member.line, 0) };
            let stays = now < *until && turns.nth(ahead.1) <= *until;
            ahead.1 += u32::from(stays);
            if !stays {
                steps.refused.push(member.record);
                callers
                    .iter_mut()
                    .filter(|it| it.line.handler == member.line.handler)
                    .for_each(Caller::refused);
            }
            stays
        });
    }

    /// Deals the next turns to the lines in rotation, and wakes a record for each that has none coming. Returns the time of the
    /// next wake.
    fn deal(&mut self, now: Duration, steps: &mut Steps) -> Option<Duration> {
        let turns = self.turns.as_ref().filter(|turns| turns.next().is_some())?;
        let horizon =
            now + self.callers.iter().filter(|it| it.takes_part(now)).map(Caller::head_start).max()?;
        let times = (0..MOST_WOKEN as u32).map(|number| turns.nth(number));
        let mut times = VecDeque::from_iter(times.take_while(|at| *at <= horizon));
        let mut next_wake = now + turns.nth(times.len() as u32).saturating_sub(horizon);
        let is_unclaimed = times.front().is_some_and(|first| *first + UNCLAIMED_AFTER <= now);
        let mut round = VecDeque::new();
        for line in self.lines.in_turn(times.len() + 1, &self.callers, now) {
            let caller = self.find(line.handler)?;
            let coming = self
                .lines
                .coming(line, (now + Duration::from_nanos(1)).saturating_sub(caller.overdue_after()));
            round.push_back((line, caller.head_start(), coming));
        }
        if is_unclaimed && round.len() > 1 {
            times.push_front(now);
        }
        while let Some(&turn) = times.front()
            && let Some((line, head_start, coming)) = round.pop_front()
        {
            if coming == 0 {
                let Some(head) = self.lines.head(line) else { continue };
                match turn <= now + head_start {
                    true => self.wake(head, now, steps),
                    false => next_wake = next_wake.min(turn - head_start),
                }
            }
            times.pop_front();
            round.push_back((line, head_start, coming.saturating_sub(1)));
        }
        Some(next_wake)
    }

    /// Wakes a record of this caller without a turn, if that is due. Returns the time of the next one.
    fn probe(
        &mut self,
        at: usize,
        now: Duration,
        check_every: Duration,
        steps: &mut Steps,
    ) -> Option<Duration> {
        let caller = &mut self.callers[at];
        if caller.next_probe(now) <= now && self.lines.head_after(caller.line).is_some() {
            // Without a limit, nothing else would wake its line.
            caller.check_at = now + if caller.limit.is_some() { check_every } else { check_every / 12 };
            let line = caller.line;
            self.wake_next_of(line, now, steps);
        }
        let caller = &self.callers[at];
        self.lines.has_any_of(caller.line.handler).then(|| caller.next_probe(now))
    }

    /// Wakes a record of the handler of this line. Its tenants take turns, because any one of them may be stuck.
    fn wake_next_of(&mut self, line: Line, now: Duration, steps: &mut Steps) {
        let last = self.caller(line, now).line;
        if let Some(head) = self.lines.head_after(last) {
            self.wake(head, now, steps);
        }
    }

    fn wake(&mut self, member: Member, now: Duration, steps: &mut Steps) {
        if self.lines.woken.len() < MOST_WOKEN {
            self.lines.waiting.remove(&member);
            self.lines.woken.insert(member, now);
            self.caller(member.line, now).woke(member.line, now);
            steps.woken.push(member.record);
        }
    }
}
