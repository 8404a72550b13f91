//! The records that wait for an unavailable target, and the alarm about it.
//!
//! A handler may have several targets, of which only one is unavailable. The alarm therefore depends on how long its records have
//! waited, not on whether the handler's other calls succeed. This is only what one process has seen. `max_unavailable` is measured by
//! the time that each record stores, and by these waits only until that has been read.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use crate::{
    model::{
        name::Name,
        record::{Delivery, Destination, RecordId},
    },
    telemetry::Signal,
};

/// The most records whose waits are known.
const LIMIT: usize = 65_536;
/// How long a record counts as waiting after its next try was due. After that it is with another instance, or gone.
const OVERDUE: Duration = Duration::from_secs(60);
/// The shortest time between two signals of an alarm.
const LEAST_REPEAT: Duration = Duration::from_secs(1);

/// The records of this instance that wait for the targets of their handlers.
#[derive(Default)]
pub(crate) struct OutageTracker {
    /// The number of records in `waits`, so that a call that succeeds takes no lock.
    waiting: AtomicUsize,
    waits: Mutex<Waits>,
}

/// A handler whose circuit is open, or whose target has been unavailable for the time of its alarm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TargetOutage {
    pub(crate) handler: Name,
    pub(crate) lasted: Duration,
    /// The records that were tried and wait. An open circuit leaves most records untried.
    pub(crate) records: usize,
    pub(crate) circuit_open: bool,
    /// Whether it has lasted for `retry.unavailable_alarm`.
    pub(crate) is_long: bool,
    pub(crate) last_error: String,
}

/// A record that waits. Times are on the clock.
struct Wait {
    handler: Name,
    since: Duration,
    /// When its next try is due.
    due: Duration,
    destination: Destination,
    /// For how long an open circuit had held it back before `since`.
    held_for: Duration,
}

/// The waits are indexed in each order in which they are searched, because every failed call comes here.
#[derive(Default)]
struct Waits {
    records: HashMap<RecordId, Wait>,
    by_due: BTreeSet<(Duration, RecordId)>,
    /// The handlers with a waiting record or a circuit that is not closed.
    handlers: BTreeMap<Name, HandlerOutage>,
    /// The destinations for which records were waiting at the last review.
    destinations: BTreeSet<(Name, Destination)>,
    /// The alarms that have ended with an overdue record, and their starts, until observers are told.
    lapsed: BTreeMap<Name, Duration>,
}

#[derive(Default)]
struct HandlerOutage {
    by_start: BTreeSet<(Duration, RecordId)>,
    /// When the circuit opened, and whether it still stops the calls.
    circuit: Option<(Duration, bool)>,
    alarm: Option<Alarm>,
    /// The `unavailable_alarm` of the last failure.
    alarm_after: Duration,
    last_error: String,
}

/// An alarm, and the time of its last signal, on the clock.
struct Alarm {
    since: Duration,
    told: Duration,
}

impl OutageTracker {
    /// For how long a record has been failing, including pauses.
    pub(super) fn failing_for(&self, delivery: &Delivery, now: Duration) -> Duration {
        delivery.failing_since.elapsed(now).unwrap_or_else(|| self.waited(delivery.id, || now))
    }

    /// How long this record has waited for its target, or zero if it does not wait. The clock is read only if
    /// a record waits.
    pub(crate) fn waited(&self, id: RecordId, now: impl FnOnce() -> Duration) -> Duration {
        if self.waiting.load(Relaxed) == 0 {
            return Duration::ZERO;
        }
        self.waits()
            .records
            .get(&id)
            .map_or(Duration::ZERO, |wait| now().saturating_sub(wait.since) + wait.held_for)
    }

    /// A record waits until `due` for its target. Returns the alarm to raise, if a record of its handler has
    /// waited for `alarm`. While it does, the alarm is raised again each time that long. `None`: the target has asked for
    /// the wait, so it is no outage.
    pub(crate) fn wait(
        &self,
        id: RecordId,
        (handler, error): (&Name, &str),
        (now, due): (Duration, Duration),
        alarm: Option<Duration>,
    ) -> Option<Signal> {
        let mut waits = self.waits();
        // Before this record is added, so that it does not keep up the alarm of an earlier outage.
        waits.clear_overdue(now);
        waits.add(id, handler, (now, due), alarm.is_some());
        self.waiting.store(waits.records.len(), Relaxed);
        waits.handlers.get_mut(handler)?.failed(handler, error, (now, alarm?))
    }

    /// Names the destination of a record that waits, and for how long its circuit has held the record back.
    pub(crate) fn locate(&self, id: RecordId, destination: Destination, held_for: Duration, now: Duration) {
        if let Some(wait) = self.waits().records.get_mut(&id) {
            wait.destination = destination;
            wait.held_for = wait.held_for.max(held_for.saturating_sub(now.saturating_sub(wait.since)));
        }
    }

    /// The records that wait.
    pub(crate) fn waiting(&self) -> Vec<RecordId> {
        self.waits().by_due.iter().map(|(_, id)| *id).collect()
    }

    /// Whether a record was waiting for this destination at the last review.
    pub(crate) fn has_records(&self, handler: &str, destination: Destination) -> bool {
        self.waits().destinations.contains(&(handler.into(), destination))
    }

    /// Forgets the records that have `ended`, and raises and ends the alarms. The next call may be hours away.
    pub(crate) fn review(&self, ended: &[RecordId], now: Duration) -> Vec<Signal> {
        let waits = &mut *self.waits();
        waits.clear_overdue(now);
        let mut over = waits.take_lapsed();
        over.extend(ended.iter().filter_map(|id| waits.remove(*id)));
        self.waiting.store(waits.records.len(), Relaxed);
        waits.destinations =
            waits.records.values().map(|wait| (wait.handler.clone(), wait.destination)).collect();
        let mut signals = Vec::new();
        for (handler, target) in &mut waits.handlers {
            if target.since().is_some_and(|since| now.saturating_sub(since) < target.alarm_after) {
                over.extend(target.alarm.take().map(|alarm| (handler.clone(), alarm.since)));
            } else if target.alarm.is_none() {
                signals.extend(target.raise(handler, (now, target.alarm_after)));
            }
        }
        let back = |(handler, since)| Signal::TargetBack { handler, lasted: now.saturating_sub(since) };
        over.into_iter().map(back).chain(signals).collect()
    }

    /// A record was put off until `due` without a call. If it waits for its target, it still does.
    pub(crate) fn postpone(&self, id: RecordId, due: Duration) {
        self.waits().postpone(id, due);
    }

    /// The record does not wait any more. Returns the end of the alarm of its handler, if it was the last one.
    pub(crate) fn end(&self, id: RecordId, now: impl FnOnce() -> Duration) -> Option<Signal> {
        if self.waiting.load(Relaxed) == 0 {
            return None;
        }
        let (mut waits, now) = (self.waits(), now());
        let handler = waits.records.get(&id)?.handler.clone();
        // Whichever record is the last to go, the alarm ends now.
        waits.clear_overdue(now);
        let ended = waits.remove(id);
        let is_over = !waits.handlers.contains_key(&handler);
        let ended = ended.or_else(|| is_over.then(|| waits.lapsed.remove_entry(&handler)).flatten());
        self.waiting.store(waits.records.len(), Relaxed);
        ended.map(|(handler, since)| Signal::TargetBack { handler, lasted: now.saturating_sub(since) })
    }

    /// A call has failed while the handler's circuit is not closed: `circuit` is when it opened, and whether it still
    /// stops the calls. Returns the alarm to raise, as [`OutageTracker::wait`] does.
    pub(crate) fn circuit_failed(
        &self,
        handler: &Name,
        circuit: (Duration, bool),
        error: &str,
        (now, alarm): (Duration, Duration),
    ) -> Option<Signal> {
        let mut waits = self.waits();
        let target = waits.handlers.entry(handler.clone()).or_default();
        target.circuit = Some(circuit);
        target.failed(handler, error, (now, alarm))
    }

    /// Returns the end of the handler's alarm, unless records still wait.
    pub(crate) fn circuit_closed(&self, handler: &Name, now: Duration) -> Option<Signal> {
        let mut waits = self.waits();
        waits.clear_overdue(now);
        waits.handlers.get_mut(handler)?.circuit = None;
        let (handler, since) = waits.remove_if_recovered(handler)?;
        Some(Signal::TargetBack { handler, lasted: now.saturating_sub(since) })
    }

    /// Forgets all outages, and returns their ends.
    pub(super) fn end_all(&self, now: Duration) -> Vec<Signal> {
        let mut waits = std::mem::take(&mut *self.waits());
        let (mut alarms, mut signals) = (waits.take_lapsed(), Vec::new());
        for (handler, target) in waits.handlers {
            alarms.extend(target.alarm.map(|alarm| (handler.clone(), alarm.since)));
            if let Some((since, _)) = target.circuit {
                signals.push(Signal::CircuitClosed { handler, lasted: now.saturating_sub(since) });
            }
        }
        for (handler, since) in alarms {
            signals.push(Signal::TargetBack { handler, lasted: now.saturating_sub(since) });
        }
        signals
    }

    /// The outages, by handler id.
    pub(crate) fn outages(&self, now: Duration) -> Vec<TargetOutage> {
        let mut waits = self.waits();
        waits.clear_overdue(now);
        let outages = waits.handlers.iter().filter_map(|(handler, target)| {
            let since = target.alarm.as_ref().map(|alarm| alarm.since);
            let since = since.into_iter().chain(target.circuit.map(|(since, _)| since)).min()?;
            Some(TargetOutage {
                handler: handler.clone(),
                lasted: now.saturating_sub(since),
                records: target.by_start.len(),
                circuit_open: target.circuit.is_some_and(|(_, open)| open),
                is_long: target.alarm.is_some(),
                last_error: target.last_error.clone(),
            })
        });
        outages.collect()
    }

    /// The handlers with an alarm, and how long their records have waited.
    pub(crate) fn away(&self, now: Duration) -> Vec<(Name, Duration)> {
        let long = self.outages(now).into_iter().filter(|outage| outage.is_long);
        long.map(|outage| (outage.handler, outage.lasted)).collect()
    }

    fn waits(&self) -> MutexGuard<'_, Waits> {
        self.waits.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waits {
    fn add(&mut self, id: RecordId, handler: &Name, (now, due): (Duration, Duration), is_outage: bool) {
        if self.records.len() < LIMIT || is_outage && !self.handlers.contains_key(handler) {
            self.records.entry(id).or_insert_with(|| Wait {
                handler: handler.clone(),
                since: now,
                due,
                destination: Destination::WHOLE,
                held_for: Duration::ZERO,
            });
        }
        if let Some(since) = self.postpone(id, due).filter(|_| is_outage) {
            self.handlers.entry(handler.clone()).or_default().by_start.insert((since, id));
        }
    }

    /// Returns since when the record waits, if it does.
    fn postpone(&mut self, id: RecordId, due: Duration) -> Option<Duration> {
        let wait = self.records.get_mut(&id)?;
        self.by_due.remove(&(std::mem::replace(&mut wait.due, due), id));
        self.by_due.insert((due, id));
        Some(wait.since)
    }

    /// Returns the handler and the start of its alarm, if that has ended with this record.
    fn remove(&mut self, id: RecordId) -> Option<(Name, Duration)> {
        let Wait { handler, since, due, .. } = self.records.remove(&id)?;
        self.by_due.remove(&(due, id));
        self.handlers.get_mut(&handler)?.by_start.remove(&(since, id));
        self.remove_if_recovered(&handler)
    }

    fn remove_if_recovered(&mut self, handler: &Name) -> Option<(Name, Duration)> {
        self.handlers.get(handler).filter(|target| target.by_start.is_empty() && target.circuit.is_none())?;
        Some((handler.clone(), self.handlers.remove(handler)?.alarm?.since))
    }

    /// Removes the records that are overdue.
    fn clear_overdue(&mut self, now: Duration) {
        while let Some(&(_, id)) = self.by_due.first().filter(|(due, _)| now.saturating_sub(*due) > OVERDUE) {
            let ended = self.remove(id);
            self.lapsed.extend(ended);
        }
    }

    /// Leaves out an alarm that has been raised again, which observers take for the same one.
    fn take_lapsed(&mut self) -> Vec<(Name, Duration)> {
        let lapsed = std::mem::take(&mut self.lapsed).into_iter();
        lapsed
            .filter(|(handler, _)| self.handlers.get(handler).is_none_or(|target| target.alarm.is_none()))
            .collect()
    }
}

impl HandlerOutage {
    fn failed(&mut self, handler: &Name, error: &str, (now, alarm): (Duration, Duration)) -> Option<Signal> {
        error.clone_into(&mut self.last_error);
        // Routes can differ in this, and an alarm must not end because of a more patient one.
        self.alarm_after = if self.alarm.is_some() { self.alarm_after.min(alarm) } else { alarm };
        self.raise(handler, (now, alarm))
    }

    /// When the longest wait began, or the circuit opened.
    fn since(&self) -> Option<Duration> {
        let starts = [self.by_start.first().map(|(since, _)| *since), self.circuit.map(|(since, _)| since)];
        starts.into_iter().flatten().min()
    }

    fn raise(&mut self, handler: &Name, (now, alarm): (Duration, Duration)) -> Option<Signal> {
        let since = self.since()?;
        let lasted = now.saturating_sub(since);
        let is_recent = |last: &Alarm| now.saturating_sub(last.told) < alarm.max(LEAST_REPEAT);
        if lasted < alarm || self.alarm.as_ref().is_some_and(is_recent) {
            return None;
        }
        self.alarm = Some(Alarm { since, told: now });
        Some(Signal::TargetAway { handler: handler.clone(), lasted, records: self.by_start.len() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALARM: Duration = Duration::from_secs(10);

    /// A record of a handler fails at this second and is due one second later.
    fn waits_at(outages: &OutageTracker, id: RecordId, handler: &str, at: u64) -> Option<(u64, usize)> {
        let at = Duration::from_secs(at);
        match outages.wait(
            id,
            (&handler.into(), "refused"),
            (at, at + Duration::from_secs(1)),
            Some(ALARM),
        )? {
            Signal::TargetAway { lasted, records, .. } => Some((lasted.as_secs(), records)),
            other => panic!("{other:?}"),
        }
    }

    fn ends_at(outages: &OutageTracker, id: RecordId, at: u64) -> Option<u64> {
        match outages.end(id, || Duration::from_secs(at))? {
            Signal::TargetBack { lasted, .. } => Some(lasted.as_secs()),
            other => panic!("{other:?}"),
        }
    }

    fn away_at(outages: &OutageTracker, at: u64) -> Vec<(String, u64)> {
        let away = outages.away(Duration::from_secs(at));
        away.into_iter().map(|(handler, lasted)| (handler.to_string(), lasted.as_secs())).collect()
    }

    #[test]
    fn an_alarm_is_raised_when_a_record_has_waited_for_long_and_ends_with_the_last_one() {
        let outages = OutageTracker::default();
        for at in 0..10 {
            assert_eq!(waits_at(&outages, 1, "relay", at), None, "{at}");
            assert_eq!(waits_at(&outages, 2, "relay", at), None, "{at}");
        }
        assert_eq!(away_at(&outages, 9), []);
        assert_eq!(waits_at(&outages, 1, "relay", 10), Some((10, 2)));
        assert_eq!(away_at(&outages, 12), [("relay".to_owned(), 12)]);
        for at in 11..20 {
            assert_eq!(waits_at(&outages, 1, "relay", at), None, "{at}");
        }
        assert_eq!(waits_at(&outages, 1, "relay", 20), Some((20, 2)), "a line each time that long");
        assert_eq!(ends_at(&outages, 1, 21), None, "the other one waits still");
        assert_eq!(ends_at(&outages, 2, 22), Some(22));
        assert_eq!(ends_at(&outages, 2, 22), None);
        assert_eq!((away_at(&outages, 22), waits_at(&outages, 1, "relay", 23)), (vec![], None));
    }

    /// One endpoint of a handler is away, and the calls of the others succeed.
    #[test]
    fn what_succeeds_meanwhile_ends_no_wait() {
        let outages = OutageTracker::default();
        for at in 0..10 {
            assert_eq!(waits_at(&outages, 1, "hooks", at), None);
            assert_eq!(ends_at(&outages, 2, at), None);
        }
        assert_eq!(outages.waited(1, || Duration::from_secs(10)), ALARM);
        assert_eq!(outages.waited(2, || Duration::from_secs(10)), Duration::ZERO);
        assert_eq!(waits_at(&outages, 1, "hooks", 10), Some((10, 1)));
    }

    /// The records of one handler come back just before those of the other, each time.
    #[test]
    fn each_handler_has_its_alarm() {
        let outages = OutageTracker::default();
        for at in 0..10 {
            assert_eq!(
                (waits_at(&outages, 1, "relay", at), waits_at(&outages, 2, "hooks", at)),
                (None, None)
            );
        }
        assert_eq!(waits_at(&outages, 1, "relay", 10), Some((10, 1)));
        assert_eq!(waits_at(&outages, 2, "hooks", 10), Some((10, 1)));
    }

    #[test]
    fn an_alarm_whose_records_have_gone_ends_once_and_is_not_repeated() {
        let outages = OutageTracker::default();
        for at in 0..=10 {
            waits_at(&outages, 1, "relay", at);
        }
        assert_eq!(waits_at(&outages, 2, "relay", 100), None);
        assert_eq!(ends_at(&outages, 2, 101), Some(101), "observers have yet to hear of its end");
        assert_eq!(waits_at(&outages, 3, "relay", 102), None);
        assert_eq!(ends_at(&outages, 3, 103), None, "no alarm was raised for it");
    }

    #[test]
    fn a_record_that_does_not_come_back_waits_no_more() {
        let outages = OutageTracker::default();
        for at in 0..=10 {
            waits_at(&outages, 1, "relay", at);
        }
        assert_eq!(away_at(&outages, 71), [("relay".to_owned(), 71)], "it was due at second 11");
        assert_eq!(away_at(&outages, 72), []);
        assert_eq!(outages.waited(1, || Duration::from_secs(72)), Duration::ZERO);
    }

    #[test]
    fn an_open_circuit_is_an_outage_at_once_and_an_alarm_later() {
        let (outages, handler, at) = (OutageTracker::default(), Name::from("relay"), Duration::from_secs);
        assert!(outages.circuit_failed(&handler, (at(1), true), "refused", (at(1), ALARM)).is_none());
        let outage = outages.outages(at(3)).pop().unwrap();
        assert_eq!((outage.lasted, outage.circuit_open, &*outage.last_error), (at(2), true, "refused"));
        assert_eq!(away_at(&outages, 3), []);
        let raised = outages.circuit_failed(&handler, (at(1), true), "timed out", (at(11), ALARM));
        assert!(matches!(raised, Some(Signal::TargetAway { .. })), "{raised:?}");
        assert_eq!(outages.outages(at(12))[0].last_error, "timed out");
        assert!(matches!(outages.circuit_closed(&handler, at(13)), Some(Signal::TargetBack { .. })));
        assert_eq!(outages.outages(at(13)), []);
    }

    #[test]
    fn as_many_waits_are_known_as_memory_is_meant_for() {
        let outages = OutageTracker::default();
        let most = LIMIT as RecordId;
        // Each failure beyond the limit would take a pass over all waits, if they were not indexed.
        for id in 0..2 * most {
            waits_at(&outages, id, "relay", 0);
        }
        let waited = |id| outages.waited(id, || Duration::from_secs(5)).as_secs();
        assert_eq!((waited(most - 1), waited(most)), (5, 0));
        waits_at(&outages, most, "relay", 100);
        assert_eq!(outages.waited(most, || Duration::from_secs(105)).as_secs(), 5, "the others were overdue");
    }
}
