//! When each event was scheduled and delivered, according to the journals.

use std::{collections::BTreeMap, time::Duration};

use keylane_checker::{End, What, history};
use keylane_cluster_tests::journal::now;

use crate::{cluster::Cluster, database::Target};

/// The times of one event.
pub(crate) struct Timeline {
    pub(crate) key: u32,
    scheduled: u64,
    /// The ends of its successful calls.
    pub(crate) delivered: Vec<u64>,
}

impl Timeline {
    /// Until its last successful call, since earlier ones may have been rolled back.
    pub(crate) fn wait(&self) -> Duration {
        Duration::from_nanos(self.delivered.last().copied().unwrap_or_else(now) - self.scheduled)
    }
}

impl<T: Target> Cluster<T> {
    pub(crate) fn timelines(&self) -> Vec<Timeline> {
        let files = self.journals.iter().cloned().chain([self.folder.join("producer")]);
        let keys = BTreeMap::from_iter(self.events.iter().map(|((key, _), event)| (*event, *key)));
        let (mut timelines, mut calls) = (BTreeMap::new(), BTreeMap::new());
        let mut events = history::read(files).expect("journals");
        events.sort_by_key(|event| event.at);
        for event in events {
            match event.what {
                What::Scheduling { event: id, .. } => {
                    timelines
                        .insert(id, Timeline { key: keys[&id], scheduled: event.at, delivered: Vec::new() });
                }
                What::CallBegan { call, records, .. } => drop(calls.insert(call, records[0].event)),
                What::CallEnded { call, ends } if ends == [End::Ok] => {
                    timelines.get_mut(&calls[&call]).expect("a scheduled event").delivered.push(event.at);
                }
                _ => {}
            }
        }
        timelines.into_values().collect()
    }

    pub(crate) fn longest_wait(&self) -> Duration {
        self.timelines().iter().map(Timeline::wait).max().unwrap_or_default()
    }
}
