//! Turns what messages wait for into health, metrics and log lines.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use rdkafka::consumer::Consumer;
use tokio::time::Instant;

use super::Pump;
use crate::{
    health::Stall,
    message::Message,
    source::{Place, Resource, Unreachable},
    telemetry::export_stall,
};

/// How long the inbox must keep messages waiting until it is reported.
pub(super) const GRACE: Duration = Duration::from_secs(5);
/// How long a full partition must finish nothing until it is reported.
const FULL_FOR: Duration = Duration::from_secs(30);
/// How long a leader must be unreachable until it is reported. Replacing one that has crashed can take half of that.
const UNREACHABLE_FOR: Duration = Duration::from_secs(60);
/// How long the consumer must be outside its group until it is reported. A group waits 45 s for a member that has crashed.
const NOT_JOINED_FOR: Duration = Duration::from_secs(60);
/// The time between two log lines about the same trouble.
pub(super) const LOG_EVERY: Duration = Duration::from_secs(60);

/// What a message waits for.
pub(super) struct Wait {
    pub(super) place: Place,
    pub(super) stall: Stall,
    pub(super) since: Instant,
    /// The time of the latest failure.
    failed_at: Instant,
    /// The index of its handler.
    handler: usize,
    /// The wait that is worth a report.
    alarm: Duration,
    /// The calls that lost their connection although the inbox was available afterwards.
    pub(super) interruptions: u32,
}

#[derive(Default)]
pub(super) struct Stalls {
    /// By the number of the message.
    pub(super) waits: HashMap<i64, Wait>,
    /// The first unfinished offset of each partition, and since when it has been that.
    heads: HashMap<Place, (i64, Instant)>,
    /// How many messages each full partition has finished, and since when it has been that many.
    full: HashMap<Place, (u64, Instant)>,
    pub(super) unreachable: Unreachable,
    not_joined_since: Option<Instant>,
    /// The current stalls, with the time of their last log line.
    logged: HashMap<(Stall, Arc<str>), Instant>,
}

impl Stalls {
    pub(super) fn wait(
        &mut self,
        place: &Place,
        message: &Message,
        stall: Stall,
        alarm: Duration,
    ) -> &mut Wait {
        let since = Instant::now();
        let new = || Wait {
            place: place.clone(),
            stall,
            since,
            failed_at: since,
            handler: message.handler,
            alarm,
            interruptions: 0,
        };
        let wait = self.waits.entry(message.number).or_insert_with(new);
        wait.failed_at = since;
        // Behind a breaker, further failures of a blocked key look like an outage.
        if wait.stall != stall && (wait.stall, stall) != (Stall::Blocked, Stall::Target) {
            (wait.stall, wait.since) = (stall, since);
        }
        if wait.stall == stall {
            wait.alarm = alarm;
        }
        wait
    }
}

/// The longest wait of each kind in each topic.
type Longest = BTreeMap<(Stall, Arc<str>), Duration>;

impl Pump {
    pub(super) fn review_stalls(&mut self) {
        let longest = self.longest_waits();
        self.stalls.logged.retain(|key @ (stall, topic), _| {
            let lasts = longest.contains_key(key);
            if !lasts {
                tracing::info!(target: "keylane_consumer", %topic, reason = stall.name(), "a stall has ended");
            }
            lasts
        });
        let mut reasons = Vec::new();
        for (key @ (stall, topic), waited) in &longest {
            let reason = stall.reason(topic, *waited);
            if self.stalls.logged.get(key).is_none_or(|at| at.elapsed() >= LOG_EVERY) {
                self.stalls.logged.insert(key.clone(), Instant::now());
                tracing::error!(target: "keylane_consumer", reason = stall.name(), %topic, "[ALERT] {reason}");
            }
            // The health has this one from its first moment, and once for all topics.
            if *stall != Stall::NotJoined {
                reasons.push(reason);
            }
        }
        self.export_stalls(&longest);
        self.status.send_modify(|status| status.reasons = reasons);
    }

    pub(super) fn export_stalls(&self, longest: &Longest) {
        for (topic, stall) in self.topics.iter().flat_map(|topic| Stall::ALL.map(|stall| (topic, stall))) {
            let waited = longest.get(&(stall, Arc::clone(topic))).copied().unwrap_or_default();
            export_stall(&self.config.group, topic, stall.name(), waited);
        }
    }

    fn longest_waits(&mut self) -> Longest {
        let (mut longest, now) = (Longest::new(), Instant::now());
        let mut note = |stall, topic: &Arc<str>, waited: Duration, alarm| {
            if waited > alarm {
                let longest = longest.entry((stall, Arc::clone(topic))).or_default();
                *longest = waited.max(*longest);
            }
        };
        for wait in self.stalls.waits.values() {
            let call = &self.handlers[wait.handler].call;
            let waited = match wait.stall {
                // The inbox has recovered, and the message is with a slow handler or queued behind one.
                Stall::Inbox
                    if now - wait.failed_at > GRACE && call.inbox.has_opened_since(wait.failed_at) =>
                {
                    continue;
                }
                Stall::Inbox => call.pool.unexplained(now - wait.since),
                _ => now - wait.since,
            };
            note(wait.stall, &wait.place.0, waited, wait.alarm);
        }
        for handler in &self.handlers {
            let topic = &handler.route.topic;
            note(Stall::Inbox, topic, handler.call.pool.unexplained(handler.call.inbox.silent_for()), GRACE);
            note(Stall::Target, topic, handler.gate.breaker.outage().unwrap_or_default(), Duration::ZERO);
        }
        for (resource, lasted) in self.source.client.context().denials.current() {
            match resource {
                Resource::Group => {
                    self.topics
                        .iter()
                        .for_each(|topic| note(Stall::GroupDenied, topic, lasted, Duration::ZERO));
                }
                // A static member keeps the partitions of a topic that a deploy has removed.
                Resource::Partition((topic, _)) if !self.topics.contains(&topic) => {}
                Resource::Topic(topic) | Resource::Partition((topic, _)) => {
                    note(Stall::TopicDenied, &topic, lasted, Duration::ZERO);
                }
            }
        }
        for ((topic, _), lasted) in self.stalls.unreachable.durations() {
            if self.topics.contains(topic) {
                note(Stall::Leader, topic, lasted, UNREACHABLE_FOR);
            }
        }
        if self.status.borrow().ready {
            self.stalls.not_joined_since = None;
        } else {
            let since = *self.stalls.not_joined_since.get_or_insert(now);
            for topic in &self.topics {
                note(Stall::NotJoined, topic, now - since, NOT_JOINED_FOR);
            }
        }
        let before = std::mem::take(&mut self.stalls.heads);
        for (place, partition) in &self.partitions {
            let Some(head) = partition.first_unfinished() else { continue };
            let since =
                before.get(place).filter(|(offset, _)| *offset == head).map_or(now, |(_, since)| *since);
            self.stalls.heads.insert(place.clone(), (head, since));
            note(Stall::Partition, &place.0, now - since, self.config.retry.unavailable_alarm);
        }
        self.stalls.full = self.full_partitions(now);
        for (place, (_, since)) in &self.stalls.full {
            note(Stall::Full, &place.0, now - *since, FULL_FOR);
        }
        longest
    }

    /// A backlog fills partitions too, so only those with a failed message count.
    fn full_partitions(&self, now: Instant) -> HashMap<Place, (u64, Instant)> {
        let failed =
            self.stalls.waits.values().filter(|wait| matches!(wait.stall, Stall::Target | Stall::Blocked));
        let places: HashSet<&Place> = failed.map(|wait| &wait.place).collect();
        let full = places.into_iter().filter_map(|place| {
            let finished =
                self.partitions.get(place).filter(|partition| self.is_full(place, partition))?.finished();
            let before = self.stalls.full.get(place).filter(|(before, _)| *before == finished);
            Some((place.clone(), before.copied().unwrap_or((finished, now))))
        });
        full.collect()
    }
}
