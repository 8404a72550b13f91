//! The dispatcher's part in a handover: it knows the calls in flight, and so decides when a partition is drained.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use super::{Dispatcher, Outside};
use crate::{
    partition::{Partition, PartitionSet},
    rules::cluster::handover::{Handover, bit},
};

/// A review reads all lanes, so it does not follow every event.
const REVIEW_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Default)]
pub(super) struct Handovers {
    of: BTreeMap<Partition, Handover>,
    pub(super) next_review: Option<Instant>,
}

impl Dispatcher {
    pub(super) fn review_handovers(&mut self) {
        let Outside { context, registry, longest_hold, call_timeout, max_in_flight, .. } = &self.outside;
        let Some((wanted, since)) = context.ownership().wanted() else {
            return self.handovers = Handovers::default();
        };
        let (running, now) = (self.lanes.running_handlers(), context.clock().now());
        let left = longest_hold.saturating_sub(now.saturating_sub(since) + REVIEW_INTERVAL);
        let (mut all, mut late) = (0, 0);
        for entry in registry.entries() {
            let commit = if entry.form.is_transactional() { *call_timeout } else { Duration::ZERO };
            all |= bit(entry.number);
            late |= if entry.timeout.saturating_add(commit) > left { bit(entry.number) } else { 0 };
        }
        let (mut drained, mut resumed, mut kept) = (PartitionSet::EMPTY, PartitionSet::EMPTY, 0);
        for partition in wanted.iter() {
            let barred = self.handovers.of.entry(partition).or_default().barred(
                running[partition.index()],
                all & !late & !context.ownership().skipped(partition),
                now,
            );
            // The records of barred handlers must not crowd out those of the partitions that stay.
            match barred.filter(|_| kept + context.ownership().permits(partition) <= max_in_flight / 2) {
                None => drained.insert(partition),
                Some(barred) => {
                    kept += context.ownership().permits(partition);
                    if context.ownership().bar(partition, barred) & !barred != 0 {
                        resumed.insert(partition);
                    }
                }
            }
        }
        self.handovers.of.retain(|partition, _| wanted.without(drained).contains(*partition));
        self.handovers.next_review = Some(Instant::now() + REVIEW_INTERVAL);
        context.ownership().release(drained);
        self.lanes.offer_all(resumed);
    }
}
