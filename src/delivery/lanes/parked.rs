//! The stops of lanes that have nothing else in memory. There may be millions, so they are kept apart from the lanes at
//! work, and are only ever looked up by name or visited a page at a time.

use std::{collections::BTreeMap, ops::Bound};

use super::stop::StopState;
use crate::{
    delivery::scope::{Keys, Scope},
    model::{name::Name, record::Lane},
    partition::Partition,
};

/// The most stops that one poll reads again.
pub(crate) const REVIEWED_AT_ONCE: usize = 1_000;

#[derive(Default)]
pub(crate) struct Parked {
    /// By partition, then by key and handler. Added by `park`, removed by `take` and `close`.
    stops: BTreeMap<Partition, BTreeMap<(Name, Name), StopState>>,
    /// The last lane of the last page, or `None` at the start of a round. Moved on by `next_page`.
    cursor: Option<Lane>,
    /// The number of stops that are to be reviewed without waiting for polls. Set by `hurry`.
    owed: usize,
}

impl Parked {
    pub(super) fn is_empty(&self) -> bool {
        self.stops.is_empty()
    }

    pub(super) fn park(&mut self, Lane { partition, key, handler }: Lane, stop: StopState) {
        self.stops.entry(partition).or_default().insert((key, handler), stop);
    }

    pub(super) fn get(&self, lane: &Lane) -> Option<StopState> {
        self.stops.get(&lane.partition)?.get(&(lane.key.clone(), lane.handler.clone())).copied()
    }

    pub(super) fn take(&mut self, lane: &Lane) -> Option<StopState> {
        let stops = self.stops.get_mut(&lane.partition)?;
        let stop = stops.remove(&(lane.key.clone(), lane.handler.clone()));
        if stops.is_empty() {
            self.stops.remove(&lane.partition);
        }
        stop
    }

    /// The parked lanes in the scope of a list.
    pub(super) fn within(&self, scope: &Scope) -> Vec<Lane> {
        let from =
            |partition: Partition, key: Name| self.of(partition, Bound::Included((key, Name::default())));
        let whole = scope.partitions.iter().flat_map(|partition| from(partition, Name::default()));
        let single = scope.keys.iter().flat_map(|(partition, key)| {
            from(*partition, key.clone()).take_while(move |lane| lane.key == *key)
        });
        whole.chain(single).collect()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = Lane> {
        self.stops.keys().flat_map(|partition| self.of(*partition, Bound::Unbounded))
    }

    fn of(&self, partition: Partition, from: Bound<(Name, Name)>) -> impl Iterator<Item = Lane> {
        let stops = self.stops.get(&partition).map(|stops| stops.range((from, Bound::Unbounded)));
        let names = stops.into_iter().flatten().map(|(name, _)| name.clone());
        names.map(move |(key, handler)| Lane { partition, key, handler })
    }

    /// The keys whose turn it is to be read again.
    pub(crate) fn next_page(&mut self) -> Keys {
        let cursor = self.cursor.take();
        let after = |partition: Partition| match &cursor {
            Some(last) if last.partition == partition => {
                Bound::Excluded((last.key.clone(), last.handler.clone()))
            }
            _ => Bound::Unbounded,
        };
        let partitions = self.stops.range(cursor.as_ref().map_or(Partition::FIRST, |last| last.partition)..);
        let lanes = partitions.flat_map(|(partition, _)| self.of(*partition, after(*partition)));
        let page = Vec::from_iter(lanes.take(REVIEWED_AT_ONCE));
        self.cursor = page.last().filter(|_| page.len() == REVIEWED_AT_ONCE).cloned();
        self.owed =
            if cursor.is_none() && self.cursor.is_none() { 0 } else { self.owed.saturating_sub(page.len()) };
        page.into_iter().map(|lane| (lane.partition, lane.key)).collect()
    }

    /// Some stop has changed in the database: one whole round is to follow page after page.
    pub(crate) fn hurry(&mut self) {
        // New stops may take the turns of others meanwhile, so the round is a page longer.
        let stops: usize = self.stops.values().map(BTreeMap::len).sum();
        self.owed = if stops == 0 { 0 } else { stops + REVIEWED_AT_ONCE };
    }

    pub(crate) fn is_hurried(&self) -> bool {
        self.owed > 0
    }

    /// Forgets the stops of partitions that are not open.
    pub(super) fn close(&mut self, is_open: impl Fn(Partition) -> bool) {
        self.stops.retain(|partition, _| is_open(*partition));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{delivery::fixtures, model::record::StopReason};

    #[test]
    fn pages_visit_every_stop_and_then_begin_again() {
        let mut parked = Parked::default();
        for id in 0..2_500 {
            let stop = StopState::by_this_instance(id, StopReason::Blocked);
            parked.park(fixtures::record(id, &id.to_string()).lane(), stop);
        }
        let pages = [(); 4].map(|()| parked.next_page());
        assert_eq!(pages.each_ref().map(Keys::len), [1_000, 1_000, 500, 1_000]);
        assert_eq!(pages.into_iter().flatten().collect::<Keys>().len(), 2_500);
        parked.hurry();
        let hurried = std::iter::from_fn(|| parked.is_hurried().then(|| parked.next_page()));
        assert_eq!(hurried.flatten().collect::<Keys>().len(), 2_500, "from the middle of a round");
    }
}
