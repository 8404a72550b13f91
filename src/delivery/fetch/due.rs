//! Reads due records. The partitions take turns, or retries that keep coming due in the lowest would starve the others.

use std::sync::Arc;

use tokio::time::Instant;

use crate::{
    model::record::Record,
    partition::{PARTITION_COUNT, PartitionSet},
    rules::fetch::slices::{SLICE_TIME, Slices},
    store::{Pick, Store, StoreError},
};

/// Where a fetch reads due records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DueRead {
    pub(super) partitions: PartitionSet,
    /// The number of the partition whose turn is first.
    pub(super) first: u8,
    /// `None` reads all partitions, however long that takes.
    pub(super) slices: Option<Slices>,
}

/// How far a read has come.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DueProgress {
    /// Whether the limit has cut it short.
    pub(super) is_full: bool,
    /// The partitions for which it had no time.
    pub(super) unread: PartitionSet,
    /// The number of the partition whose turn is next.
    pub(super) next: u8,
    pub(super) slices: Option<Slices>,
    pub(super) cluster_changes: Option<i64>,
}

pub(super) async fn read_due(
    store: &dyn Store,
    DueRead { partitions, first, slices }: DueRead,
    whole: Pick<'_>,
) -> Result<(Vec<Arc<Record>>, DueProgress), StoreError> {
    let (mut records, began) = (Vec::new(), Instant::now());
    let mut progress = DueProgress { unread: partitions, next: first, slices, ..DueProgress::default() };
    while !progress.unread.is_empty() {
        let slice = next_slice(&progress);
        let (mut pick, asked) = (whole.after(&records), Instant::now());
        let (found, changes) = loop {
            match store.fetch_due(slice, pick).await {
                Ok(found) => break found,
                Err(error) => pick.limit = error.into_smaller_limit(pick.limit)?,
            }
        };
        (progress.is_full, progress.cluster_changes) = (found.len() >= pick.limit, Some(changes));
        records.extend(found);
        if let Some(last) = records.last().filter(|_| progress.is_full) {
            progress.next = last.delivery.partition.number().wrapping_add(1);
            progress.unread = PartitionSet::EMPTY;
            return Ok((records, progress));
        }
        progress.unread = progress.unread.without(slice);
        progress.next = slice.iter().last().map_or(0, |last| last.number().wrapping_add(1));
        if let Some(slices) = &mut progress.slices {
            slices.took(slice.len(), asked.elapsed());
            if began.elapsed() >= SLICE_TIME && !progress.unread.is_empty() {
                return Ok((records, progress));
            }
        }
    }
    Ok((records, DueProgress { next: 0, ..progress }))
}

/// A statement reads its partitions in ascending order, so a slice ends at the highest.
fn next_slice(progress: &DueProgress) -> PartitionSet {
    let size = progress.slices.map_or(PARTITION_COUNT, |slices| slices.partitions);
    let from = |first| progress.unread.iter().filter(|it| it.number() >= first).take(size).collect();
    Some(from(progress.next)).filter(|later: &PartitionSet| !later.is_empty()).unwrap_or_else(|| from(0))
}
