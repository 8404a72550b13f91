//! What has happened, and the rules that it must keep.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    s,
    shop::{Build, Choice},
};

/// The absence after which a handler or a type loses its place.
const ABSENCE: Duration = s(30);

#[derive(Debug)]
struct Event {
    record_type: &'static str,
    order: u64,
    scheduled: Instant,
    /// The end of its first successful call, with the number of such calls before it.
    delivered: Option<(usize, Instant)>,
}

/// From the end of a worker's start until the beginning of its shutdown, and until the end of that.
#[derive(Debug)]
struct Life {
    build: Build,
    started: Instant,
    stopping: Option<Instant>,
    stopped: Option<Instant>,
}

#[derive(Default)]
pub(super) struct History {
    pub(super) mail_is_down: bool,
    /// By number. Events without a handler are refused, and leave a gap.
    events: BTreeMap<usize, Event>,
    deliveries: usize,
    lives: Vec<Life>,
}

impl History {
    pub(super) fn scheduled(&mut self, number: usize, record_type: &'static str, order: u64) {
        self.events.insert(number, Event { record_type, order, scheduled: Instant::now(), delivered: None });
    }

    pub(super) fn refused(&mut self, number: usize) {
        self.events.remove(&number);
    }

    pub(super) fn delivered(&mut self, number: usize) {
        self.deliveries += 1;
        self.events.get_mut(&number).unwrap().delivered.get_or_insert((self.deliveries, Instant::now()));
    }

    /// Returns the worker's number.
    pub(super) fn started(&mut self, build: Build) -> usize {
        self.lives.push(Life { build, started: Instant::now(), stopping: None, stopped: None });
        self.lives.len() - 1
    }

    pub(super) fn stopped(&mut self, worker: usize, since: Instant) {
        (self.lives[worker].stopping, self.lives[worker].stopped) = (Some(since), Some(Instant::now()));
    }

    /// Every order that was packed before the end of a deploy has shipped, unless a failing member blocks it.
    pub(super) fn check_shipped(&self, build: Build, ended: Instant) -> Result<(), String> {
        let waiting = Vec::from_iter(self.events.values().filter(|event| event.delivered.is_none()));
        let is_blocked = |order| {
            let mails = |event: &Event| event.order == order && event.record_type == "mail";
            // A mail that has been in slow retries may have arrived just now.
            let is_late = |event: &Event| event.delivered.is_none_or(|(_, at)| at > ended);
            build.choice("mail") == Choice::Member && self.events.values().any(|it| mails(it) && is_late(it))
        };
        let is_overdue = |event: &&&Event| event.record_type == "ship" && event.scheduled < ended;
        match waiting.iter().filter(is_overdue).find(|event| !is_blocked(event.order)) {
            Some(event) => Err(format!("order {} has not shipped under {build:?}", event.order)),
            None => Ok(()),
        }
    }

    /// Every event is delivered, and before the later ones of its order, unless one of the two has lost its place.
    pub(super) fn check_order(&self) -> Result<BTreeSet<&'static str>, String> {
        let mut orders = BTreeMap::<u64, Vec<_>>::new();
        for event in self.events.values() {
            let delivered = event.delivered.ok_or_else(|| format!("{event:?} was never delivered"))?;
            orders.entry(event.order).or_default().push((event, delivered));
        }
        let mut reached = BTreeSet::new();
        for events in orders.values() {
            for (at, (first, (place, _))) in events.iter().enumerate() {
                for (second, (_, time)) in events[at..].iter().filter(|(_, (other, _))| other < place) {
                    let is_apart = |of: &Event| self.was_apart(of.record_type, events[0].0.scheduled, *time);
                    // A handler's own records keep their order, also those of a type that it has dropped.
                    let is_own = first.record_type == second.record_type;
                    if is_own || !(is_apart(first) || is_apart(second)) {
                        return Err(format!("{second:?} has overtaken {first:?}"));
                    }
                    reached.extend(match first.record_type {
                        "amend" => Some("amend was overtaken"),
                        "mail" => Some("mail was overtaken"),
                        "refund" => Some("refund was overtaken"),
                        _ => None,
                    });
                }
            }
        }
        Ok(reached)
    }

    /// Whether, at some time in this period, a worker took the type independently, or none had taken it for a while.
    fn was_apart(&self, record_type: &str, from: Instant, to: Instant) -> bool {
        let with = |choice| self.lives.iter().filter(move |life| life.build.choice(record_type) == choice);
        // A worker delivers from some moment within its start.
        let overlaps = |life: &Life| life.started <= to + s(1) && life.stopped.is_none_or(|end| end >= from);
        let (mut unreported_since, mut was_absent) = (Some(self.lives[0].started), false);
        for life in with(Choice::Member) {
            let Some(since) = unreported_since else { break };
            was_absent |= life.started >= from && since + ABSENCE <= life.started.min(to);
            unreported_since = life.stopping.map(|stopping| stopping.max(since));
        }
        was_absent
            || unreported_since.is_some_and(|since| since + ABSENCE <= to)
            || with(Choice::Independent).any(overlaps)
    }
}
