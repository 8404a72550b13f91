//! Records that leave memory undelivered. They are still pending in the table, and are fetched again.

use std::collections::HashMap;

use super::{Lanes, lane::LaneState};
use crate::{
    delivery::work::{Items, LaneId},
    model::record::RecordId,
    partition::{Partition, PartitionSet},
};

impl Lanes {
    pub(super) fn remove(&mut self, id: RecordId) -> Option<Partition> {
        self.effects.fetch |= self.is_rejoining;
        self.ready.remove(id);
        self.memory.remove(id)
    }

    /// Removes the record from memory. The next fetch may bring it again.
    pub(super) fn requeue(&mut self, id: RecordId) {
        match self.remove(id) {
            Some(partition) => self.effects.missed.insert(partition),
            None => self.effects.missed = PartitionSet::ALL,
        }
    }

    /// Requeues the queued records of a lane; they are still in the database.
    pub(super) fn abandon(&mut self, lane: LaneId) {
        let Some(state) = self.table.get_mut(lane) else { return };
        self.fetches.mark_stale(&state.name);
        let queued = std::mem::take(&mut state.queue);
        queued.iter().for_each(|item| self.requeue(item.id()));
        self.table.remove_if_idle(lane);
    }

    /// Abandons the queues that contain a discarded record. Its stop, if it had one, has ended with it.
    pub(crate) fn drop_discarded(&mut self) {
        let stale =
            self.table.iter().filter(|(_, state)| state.queue.iter().any(|item| item.permit.is_discarded()));
        for (lane, name) in Vec::from_iter(stale.map(|(lane, state)| (lane, state.name.clone()))) {
            self.abandon(lane);
            self.effects.read_stops_of(&name);
            self.effects.due = true;
        }
    }

    /// Cuts queues of at least `share` records to half of that. Returns their partitions.
    pub(crate) fn cut_queues(&mut self, share: usize) -> PartitionSet {
        let long = self.table.iter().filter(|(_, state)| state.queue.len() >= share);
        let long: Vec<LaneId> = long.map(|(lane, _)| lane).collect();
        let mut cut = PartitionSet::EMPTY;
        for lane in long {
            let Some(state) = self.table.get_mut(lane) else { continue };
            self.fetches.mark_stale(&state.name);
            cut.insert(state.name.partition);
            let rest: Items = state.queue.drain(share / 2..).collect();
            rest.iter().for_each(|item| self.requeue(item.id()));
        }
        cut
    }

    /// Requeues queued records of a handler until its records take at most `share` places in memory. The lanes
    /// with the oldest heads keep their queues, and so do those that begin with one of the `probes`. The tenant with the most
    /// records is cut first, because the newest lanes are those of the quiet tenants.
    pub(crate) fn cut_handler(&mut self, number: usize, share: usize, probes: &[RecordId]) {
        let is_of =
            |state: &LaneState| state.entry.as_ref().is_some_and(|entry| entry.group_number == number);
        let lanes = self.table.iter().filter(|(_, state)| is_of(state));
        let mut by_head =
            Vec::from_iter(lanes.filter_map(|(lane, state)| Some((state.head()?, lane, state))));
        by_head.retain(|(head, ..)| !probes.contains(head));
        by_head.sort_unstable_by_key(|(head, ..)| *head);
        // Each lane is ranked by the places that its tenant takes up to and with it.
        let (mut of_tenants, mut ranked) = (HashMap::<_, usize>::new(), Vec::new());
        for (head, lane, state) in by_head {
            let places = of_tenants.entry(state.tenant).or_default();
            *places += self.ready.places_of(&state.queue);
            ranked.push((*places, head, lane));
        }
        ranked.sort_unstable();
        while self.memory.of_handler(number) > share
            && let Some((_, _, lane)) = ranked.pop()
        {
            self.abandon(lane);
        }
    }

    /// Abandons the queues, stops and suspicions of partitions that are not open.
    pub(crate) fn close(&mut self, is_open: impl Fn(Partition) -> bool) {
        self.suspects.end_where(|partition| !is_open(partition));
        let closed = self.table.iter().filter(|(_, state)| !is_open(state.name.partition));
        let closed: Vec<LaneId> = closed.map(|(lane, _)| lane).collect();
        for lane in closed {
            if let Some(state) = self.table.get_mut(lane).filter(|state| state.running)
                && let Some(release) = self.releases.of(&state.name)
            {
                state.closed_release = Some(release.record);
            }
            self.end_stop(lane);
            self.abandon(lane);
        }
        self.releases.end_where(|lane| !is_open(lane.partition));
        self.table.parked.close(is_open);
    }
}
