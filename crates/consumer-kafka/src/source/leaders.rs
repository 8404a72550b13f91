//! The assigned partitions whose leader the client cannot reach, and for how long.

use std::{collections::HashMap, time::Duration};

use rdkafka::Statistics;
use tokio::time::Instant;

use super::Place;
use crate::outage::ESTABLISHED_AFTER;

/// Why a report does not show a working connection to a partition's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// There is no leader, or no connection to it.
    Disconnected,
    /// The connection is so new that the broker may still reject it.
    JustConnected,
}

pub(super) fn doubts(statistics: &Statistics) -> Vec<(Place, Doubt)> {
    let connected = statistics.brokers.values().filter(|broker| broker.nodeid >= 0 && broker.state == "UP");
    let ages: HashMap<i32, Duration> = connected
        .filter(|broker| broker.source != "logical")
        .map(|broker| (broker.nodeid, Duration::from_micros(broker.stateage.unsigned_abs())))
        .collect();
    let mut doubts = Vec::new();
    for (topic, of_topic) in &statistics.topics {
        // The client does not connect for a partition whose first offset it has yet to get from the coordinator.
        let started =
            of_topic.partitions.values().filter(|found| !matches!(&*found.fetch_state, "none" | "stopped"));
        for found in started.filter(|found| found.desired && found.partition >= 0) {
            // This is the leader, unless the client reads from a follower.
            let doubt = match ages.get(&found.broker) {
                None => Doubt::Disconnected,
                Some(age) if *age < ESTABLISHED_AFTER => Doubt::JustConnected,
                Some(_) => continue,
            };
            doubts.push(((topic.as_str().into(), found.partition), doubt));
        }
    }
    doubts
}

/// The first and the latest report of each outage. The client's own `stateage` restarts with each attempt to connect.
#[derive(Default)]
pub(crate) struct Unreachable(HashMap<Place, (Instant, Instant)>);

impl Unreachable {
    /// A new connection neither begins an outage nor ends one.
    pub(crate) fn update(&mut self, doubts: Vec<(Place, Doubt)>, now: Instant) {
        let outages = doubts.into_iter().filter_map(|(place, doubt)| {
            let since = self.0.get(&place).map(|(since, _)| *since);
            Some((place, (since.or((doubt == Doubt::Disconnected).then_some(now))?, now)))
        });
        self.0 = outages.collect();
    }

    pub(crate) fn contains(&self, place: &Place) -> bool {
        self.0.contains_key(place)
    }

    /// They count up to the latest report, because none arrives during a long rebalance.
    pub(crate) fn durations(&self) -> impl Iterator<Item = (&Place, Duration)> {
        self.0.iter().map(|(place, (since, latest))| (place, *latest - *since))
    }
}

#[cfg(test)]
mod tests {
    use super::{Doubt::*, *};

    #[test]
    fn only_an_established_connection_ends_an_outage() {
        let (mut unreachable, start) = (Unreachable::default(), Instant::now());
        let reports = [
            Some(JustConnected),
            Some(Disconnected),
            Some(JustConnected),
            Some(Disconnected),
            None,
            Some(Disconnected),
        ];
        let durations = (0..).zip(reports).map(|(second, doubt)| {
            let doubts = Vec::from_iter(doubt.map(|doubt| (("orders".into(), 0), doubt)));
            unreachable.update(doubts, start + Duration::from_secs(second));
            unreachable.durations().next().map(|(_, lasted)| lasted.as_secs())
        });
        assert_eq!(Vec::from_iter(durations), [None, Some(0), Some(1), Some(2), None, Some(0)]);
    }
}
