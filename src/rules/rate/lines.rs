//! The records that want the turns of one account, in a *line* for each handler and tenant.
//!
//! A record is *waiting* in the table, *woken* and on its way to a call, or *sleeping* within that call.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{self, Excluded, Included, Unbounded},
    time::Duration,
};

use super::caller::Caller;
use crate::model::record::{Line, Place, RecordId};

/// A record in its line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Member {
    pub(crate) line: Line,
    number: i64,
    pub(crate) record: RecordId,
}

impl Member {
    pub(crate) fn new(record: RecordId, place: &Place) -> Self {
        Self { line: place.line(), number: place.number, record }
    }

    fn first_of(line: Line) -> Self {
        Self { line, number: i64::MIN, record: RecordId::MIN }
    }

    fn last_of(line: Line) -> Self {
        Self { line, number: i64::MAX, record: RecordId::MAX }
    }
}

#[derive(Debug, Default)]
pub(super) struct Lines {
    pub(super) waiting: BTreeSet<Member>,
    /// Each with the time of its wake.
    pub(super) woken: BTreeMap<Member, Duration>,
    /// Each with the time of the latest turn for which it may sleep.
    pub(super) sleeping: BTreeMap<Member, Duration>,
    /// The line that had the last turn.
    pub(super) last_served: Line,
}

impl Lines {
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.woken.len() + self.sleeping.len()
    }

    /// The sleeper whose turn it is.
    pub(super) fn next_sleeper(&self) -> Option<Member> {
        let later = self.sleeping.range((Excluded(Member::last_of(self.last_served)), Unbounded));
        later.chain(&self.sleeping).next().map(|(member, _)| *member)
    }

    /// The first lines in the order of their turns, without those that rest, or whose handlers take no part.
    pub(super) fn in_turn(&self, most: usize, callers: &[Caller], now: Duration) -> Vec<Line> {
        let mut lines = Vec::new();
        let passes =
            [(Excluded(Member::last_of(self.last_served)), None), (Unbounded, Some(self.last_served))];
        for (mut from, to) in passes {
            while lines.len() < most
                && let Some(mut line) = self.first_line(from).filter(|line| to.is_none_or(|to| *line <= to))
            {
                match callers
                    .iter()
                    .find(|caller| caller.line.handler == line.handler && caller.takes_part(now))
                {
                    Some(caller) if caller.is_resting(line, now) => {}
                    Some(_) => lines.push(line),
                    None => line.tenant = u32::MAX,
                }
                from = Excluded(Member::last_of(line));
            }
        }
        lines
    }

    fn first_line(&self, from: Bound<Member>) -> Option<Line> {
        let present = [&self.woken, &self.sleeping].map(|of| of.range((from, Unbounded)).next());
        let present = present.into_iter().flatten().map(|(member, _)| member);
        present.chain(self.waiting.range((from, Unbounded)).next()).map(|member| member.line).min()
    }

    /// How many of the line sleep, or were woken at this time or later.
    pub(super) fn coming(&self, line: Line, woken_since: Duration) -> usize {
        let all = || Member::first_of(line)..=Member::last_of(line);
        self.sleeping.range(all()).count()
            + self.woken.range(all()).filter(|(_, at)| **at >= woken_since).count()
    }

    /// The first record of the line that waits in the table.
    pub(super) fn head(&self, line: Line) -> Option<Member> {
        self.waiting.range(Member::first_of(line)..=Member::last_of(line)).next().copied()
    }

    /// The head of the same handler's next line.
    pub(super) fn head_after(&self, line: Line) -> Option<Member> {
        let (first, last) = Self::ends(line.handler);
        let later = self.waiting.range((Excluded(Member::last_of(line)), Included(last)));
        later.chain(self.waiting.range(first..=last)).next().copied()
    }

    pub(super) fn has_any_of(&self, handler: u16) -> bool {
        self.first_line(Included(Self::ends(handler).0)).is_some_and(|line| line.handler == handler)
    }

    fn ends(handler: u16) -> (Member, Member) {
        (Member::first_of(Line { handler, tenant: 0 }), Member::last_of(Line { handler, tenant: u32::MAX }))
    }
}
