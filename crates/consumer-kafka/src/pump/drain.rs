//! Partitions that pause, go to another consumer, or end with the service.

use std::{
    collections::HashMap,
    sync::{Arc, mpsc as sync_mpsc},
    time::Duration,
};

use tokio::time::Instant;

use super::Pump;
use crate::{
    consumer::ShutdownReport,
    message::Message,
    partition::Partition,
    source::{Event, Place},
};

/// The longest wait for a dropped call. A call of the user's code that blocks its thread cannot be dropped.
const ABORT: Duration = Duration::from_secs(1);

/// Partitions that go to another consumer when their calls have ended.
pub(super) struct Drain {
    places: Vec<Place>,
    pub(super) deadline: Instant,
    aborted: bool,
    drained: sync_mpsc::SyncSender<Vec<(Place, i64)>>,
}

impl Pump {
    /// Pauses or resumes this partition, and those of topics that have just reached or left their share of the memory.
    pub(super) fn throttle(&mut self, changed: &Place) {
        let topics = self.shares.refill();
        let changed: Vec<Place> = match topics.is_empty() {
            true => vec![changed.clone()],
            false => {
                let is_changed = |place: &&Place| topics.contains(&place.0) || *place == changed;
                self.partitions.keys().filter(is_changed).cloned().collect()
            }
        };
        for place in changed {
            let Some(partition) = self.partitions.get(&place).filter(|found| !found.is_revoked()) else {
                continue;
            };
            let is_paused = self.source.is_paused(&place);
            let limit = if is_paused { self.config.max_ahead / 2 } else { self.config.max_ahead };
            let pauses = self.is_full(&place, partition)
                || (self.config.circuit_breaker.is_none() && partition.is_too_far_ahead(limit));
            if pauses != is_paused {
                self.source.set_paused(&place, pauses);
            }
        }
    }

    /// Whether the unfinished messages of the partition leave no room for more.
    pub(super) fn is_full(&self, place: &Place, partition: &Partition<Message>) -> bool {
        partition.unfinished() > self.config.max_ahead
            || self.shares.pauses(&place.0, partition.bytes, self.partitions.len())
    }

    pub(super) fn revoke(
        &mut self,
        places: &[(String, i32)],
        lost: bool,
        drained: sync_mpsc::SyncSender<Vec<(Place, i64)>>,
    ) {
        let mut ours = Vec::new();
        for (topic, partition) in places {
            let Some(topic) = self.topics.get(topic.as_str()) else { continue };
            let place = (Arc::clone(topic), *partition);
            let dropped = self.partitions.get_mut(&place).map(Partition::revoke).unwrap_or_default();
            self.forget(&dropped);
            self.source.set_paused(&place, false);
            ours.push(place);
        }
        for handler in &mut self.handlers {
            handler.gate.retain(|lane| !ours.contains(&lane.place));
        }
        // The freed memory lets the other partitions go on.
        if let Some(place) = ours.first().cloned() {
            self.throttle(&place);
        }
        let limit = if lost { Duration::ZERO } else { self.config.drain_timeout };
        self.drains.push(Drain { places: ours, deadline: Instant::now() + limit, aborted: false, drained });
    }

    /// Answers for partitions whose calls have ended, and drops calls that take too long.
    pub(super) fn end_drains(&mut self) {
        let now = Instant::now();
        let mut drains = std::mem::take(&mut self.drains);
        for drain in &mut drains {
            if now >= drain.deadline && !drain.aborted {
                drain.aborted = true;
                drain.deadline = now + ABORT;
                for (_, items, handle) in self.under_way.values() {
                    if items.iter().any(|(lane, _)| drain.places.contains(&lane.place)) {
                        handle.abort();
                    }
                }
            }
        }
        let is_over = |drain: &Drain, partitions: &HashMap<Place, Partition<Message>>| {
            let idle = |place: &Place| partitions.get(place).is_none_or(Partition::is_idle);
            (drain.aborted && now >= drain.deadline) || drain.places.iter().all(idle)
        };
        for drain in drains {
            if !is_over(&drain, &self.partitions) {
                self.drains.push(drain);
                continue;
            }
            let mut finished = Vec::new();
            for place in drain.places {
                self.partitions.remove(&place);
                self.stalls.waits.retain(|_, wait| wait.place != place);
                finished.extend(self.finished.remove(&place).map(|next| (place, next)));
            }
            // The thread may have ended.
            let _ = drain.drained.send(finished);
        }
    }

    /// Waits for the calls under way, commits, and leaves the group.
    pub(super) async fn stop(mut self) -> ShutdownReport {
        for (place, partition) in &mut self.partitions {
            self.source.set_paused(place, true);
            partition.revoke();
        }
        let deadline = Instant::now() + self.config.shutdown_timeout;
        let mut graceful = true;
        loop {
            self.end_drains();
            let wait = self.drains.iter().map(|drain| drain.deadline).min().unwrap_or(deadline).min(deadline);
            tokio::select! {
                ended = self.runs.join_next_with_id() => match ended {
                    Some(ended) => self.ended(ended),
                    None => break,
                },
                // A rebalance may wait for this consumer.
                Some(event) = self.source.events.recv() => match event {
                    Event::Revoked { places, lost, drained } => self.revoke(&places, lost, drained),
                    Event::Reopened { client, before } => self.reopened(client, &before),
                    Event::Recreated(place) => self.rewind(&place, 0),
                    Event::Message(..) | Event::Progress(_) | Event::Ended(_) => {}
                },
                () = tokio::time::sleep_until(wait) => {
                    if Instant::now() >= deadline {
                        graceful = false;
                        break;
                    }
                }
            }
        }
        self.runs.abort_all();
        for drain in std::mem::take(&mut self.drains) {
            let _ = drain.drained.send(Vec::new());
        }
        self.source.end().await;
        ShutdownReport { graceful }
    }
}
