//! The first offset of a group that skips history. The client's `latest` is not committed, so it would skip again at
//! each restart and rebalance until a message has been handled.

use std::time::Duration;

use rdkafka::{
    Offset, TopicPartitionList,
    consumer::Consumer,
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
};

use crate::{
    commits::commit,
    source::{Client, offsets_of},
};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Positions the assigned partitions that have no commit at their first message since `since_ms`, or else at their
/// end, and commits that. Going by time also covers partitions that are created while the consumer runs.
pub(crate) fn position(client: &Client, assigned: &TopicPartitionList, since_ms: i64) -> KafkaResult<()> {
    let mut new = TopicPartitionList::new();
    for element in client.committed_offsets(assigned.clone(), TIMEOUT)?.elements() {
        element.error()?;
        if element.offset() == Offset::Invalid {
            new.add_partition_offset(element.topic(), element.partition(), Offset::End)?;
        }
    }
    let count = new.count();
    if count == 0 {
        return Ok(());
    }
    // The end comes first, so that a message between the two requests is not skipped.
    let mut starts = offsets_of(&client.offsets_for_times(new.clone(), TIMEOUT)?);
    new.set_all_offsets(Offset::Offset(since_ms))?;
    let recent = client.offsets_for_times(new, TIMEOUT)?;
    recent.elements().iter().try_for_each(|element| element.error())?;
    starts.extend(offsets_of(&recent));
    if starts.len() < count {
        return Err(KafkaError::OffsetFetch(Code::LeaderNotAvailable));
    }
    for ((topic, partition), offset) in &starts {
        if let Some(mut element) = assigned.find_partition(topic, *partition) {
            element.set_offset(Offset::Offset(*offset))?;
        }
        // The commit below fails if the next rebalance has begun.
        client.context().ledger.force((topic.clone(), *partition), *offset);
    }
    commit(client, starts.into_iter().collect());
    Ok(())
}
