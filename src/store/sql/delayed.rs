//! Reads delayed records by what they wait for. No index knows that, and reminders may outnumber them by far, so one statement
//! reads a *slice*: as many whole partitions as have few records that are due soon enough.

use std::time::Duration;

use super::{
    SqlStore,
    driver::{
        Driver,
        Kind::{Int, Text},
    },
    records::numbers,
    statements::fill,
};
use crate::{
    model::record::Lane,
    partition::{Partition, PartitionSet},
    rules::missing::LONGEST_DELAY,
    store::{StoreError, WithoutHandler},
};

/// A slice has fewer records than this, or a single partition.
const SLICE: i64 = 20_000;

pub(super) struct Slice {
    pub(super) partitions: PartitionSet,
    /// The tokens of a statement that reads it. `None` if it has no records.
    pub(super) tokens: Option<[(&'static str, String); 2]>,
}

impl<D: Driver> SqlStore<D> {
    /// The first slice of these partitions, with the records that are due `within` this time.
    pub(super) async fn delayed_slice(
        &self,
        call: &'static str,
        of: PartitionSet,
        within: Duration,
    ) -> Result<Slice, StoreError> {
        let given = ("{given}", format!("-{}", within.as_micros()));
        let tokens = [("{partitions}", numbers(of)), given.clone(), ("{limit}", SLICE.to_string())];
        let rows = self.by_index(call, fill(&self.sql.delayed_slice, &tokens), &[Int, Int]).await?;
        let (count, last) = rows.first().map_or((0, 0), |row| (row.int(0), row.int(1)));
        let whole = of.iter().filter(|partition| count < SLICE || i64::from(partition.number()) < last);
        let partitions = PartitionSet::from_iter(whole.chain(of.iter().next()));
        Ok(Slice { partitions, tokens: (count > 0).then(|| [("{partitions}", numbers(partitions)), given]) })
    }

    pub(super) async fn read_without_handler(
        &self,
        of: PartitionSet,
    ) -> Result<(Vec<WithoutHandler>, PartitionSet), StoreError> {
        const CALL: &str = "without handler";
        let Slice { partitions, tokens } = self.delayed_slice(CALL, of, LONGEST_DELAY).await?;
        let Some(tokens) = tokens else { return Ok((Vec::new(), partitions)) };
        let rows = self
            .by_index(CALL, fill(&self.sql.without_handler, &tokens), &[Int, Int, Text, Text, Text])
            .await?;
        let records = rows.iter().filter_map(|row| {
            let (partition, key, handler) =
                (Partition::new(row.int(1))?, row.text(2).into(), row.text(3).into());
            Some(WithoutHandler {
                id: row.int(0),
                lane: Lane { partition, key, handler },
                record_type: row.text(4).into(),
            })
        });
        Ok((records.collect(), partitions))
    }
}
