//! The partitions whose stops are known, and the keys whose stops are to be read again.

use crate::{
    delivery::scope::{Keys, Scope},
    model::instance::Generation,
    partition::{PARTITION_COUNT, Partition, PartitionSet},
    state::ownership::Ownership,
};

/// Reads the stops of a partition once when this instance begins to own it, and those of single keys again when
/// they may have changed.
pub(super) struct StopReads {
    /// The generation for which the stops of a partition were read. Written when a fetch has read them.
    read_for: [Generation; PARTITION_COUNT],
    /// Keys whose stops are to be read again. Added by `again`, removed by `begin`.
    again: Keys,
    /// Whether the last read of whole partitions stopped short, because they have many stops. Set by `end`.
    is_behind: bool,
}

impl StopReads {
    pub(super) fn none() -> Self {
        Self { read_for: [Generation::default(); PARTITION_COUNT], again: Keys::new(), is_behind: false }
    }

    pub(super) fn again(&mut self, keys: Keys) {
        self.again.extend(keys);
    }

    pub(super) fn waiting(&self) -> usize {
        self.again.len()
    }

    /// What the next fetch reads, which is of the partitions `of`. Keys are read again even in hot partitions outside
    /// of `of`, because no fetch of all partitions covers those.
    pub(super) fn begin(&mut self, of: PartitionSet, ownership: &Ownership) -> Scope {
        let partitions = of.iter().filter(|partition| self.is_unread(*partition, ownership)).collect();
        let mut keys = std::mem::take(&mut self.again);
        keys.retain(|(partition, _)| ownership.is_open(*partition) && !self.is_unread(*partition, ownership));
        Scope { partitions, keys }
    }

    /// Of the partitions with these generations, the stops of those in `read` are known now. Returns whether a fetch
    /// has left out records for lack of their stops.
    pub(super) fn end(&mut self, generations: &[(Partition, Generation)], read: PartitionSet) -> bool {
        if generations.is_empty() {
            return false;
        }
        for (partition, generation) in generations.iter().filter(|(partition, _)| read.contains(*partition)) {
            self.read_for[partition.index()] = *generation;
        }
        let is_behind = generations.iter().any(|(partition, _)| !read.contains(*partition));
        std::mem::replace(&mut self.is_behind, is_behind) || is_behind
    }

    /// Whether the next fetch is unlikely to learn the stops of all its partitions.
    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Whether the stops of a partition were read in this generation.
    pub(super) fn are_read(&self, partition: Partition, generation: Generation) -> bool {
        self.read_for[partition.index()] == generation
    }

    fn is_unread(&self, partition: Partition, ownership: &Ownership) -> bool {
        ownership.generation(partition) != Some(self.read_for[partition.index()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::fixtures::{self, GENERATION};

    const NONE: PartitionSet = PartitionSet::EMPTY;

    #[tokio::test(start_paused = true)]
    async fn stops_are_read_once_per_generation_and_again_if_asked() {
        let (mut reads, ownership, a) = (StopReads::none(), fixtures::owning_all(), Partition::of("a"));
        let (one, key) = (PartitionSet::from_iter([a]), || Keys::from([(a, "a".into())]));
        let others = PartitionSet::ALL.without(one);
        let generations: Vec<_> = Partition::all().map(|partition| (partition, GENERATION)).collect();
        let begin = |reads: &mut StopReads, of| {
            let Scope { partitions, keys } = reads.begin(of, &ownership);
            (partitions, keys.len())
        };
        assert_eq!(begin(&mut reads, one), (one, 0));
        assert!(reads.end(&generations, others) && reads.is_behind(), "the answer stopped short");
        assert!(!reads.are_read(a, GENERATION));
        assert!(
            reads.end(&[(a, GENERATION)], one) && !reads.is_behind(),
            "its records are yet to be fetched"
        );
        assert!(reads.are_read(a, GENERATION) && !reads.are_read(a, Generation(2)));
        assert_eq!(begin(&mut reads, PartitionSet::ALL), (NONE, 0));
        reads.again(key());
        assert_eq!(begin(&mut reads, others), (NONE, 1), "no fetch of all partitions may cover it");
        assert_eq!(begin(&mut reads, PartitionSet::ALL), (NONE, 0), "once");
        ownership.grant(&[(a, Generation(2))]);
        reads.again(key());
        assert_eq!(begin(&mut reads, others), (NONE, 0), "what is unread waits for its fetch");
        assert_eq!(begin(&mut reads, PartitionSet::ALL), (one, 0));
    }
}
