//! What a list of stops is about. A lane in its scope that the list lacks is not stopped.

use std::collections::BTreeSet;

use crate::{
    model::{name::Name, record::Lane},
    partition::{Partition, PartitionSet},
};

/// Keys with their partitions. A key stands for its lanes of all handlers, since the members of a group share stops.
pub(super) type Keys = BTreeSet<(Partition, Name)>;

/// Whole partitions, which are read once when they are claimed, and single keys, which are read again.
#[derive(Clone, Default)]
pub(super) struct Scope {
    pub(super) partitions: PartitionSet,
    pub(super) keys: Keys,
}

impl Scope {
    pub(super) fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.keys.is_empty()
    }

    pub(super) fn covers(&self, lane: &Lane) -> bool {
        self.partitions.contains(lane.partition) || self.keys.contains(&key_of(lane))
    }
}

pub(super) fn key_of(lane: &Lane) -> (Partition, Name) {
    (lane.partition, lane.key.clone())
}

pub(super) fn partitions_of(keys: &Keys) -> PartitionSet {
    keys.iter().map(|(partition, _)| *partition).collect()
}
