//! Lists the records of a stage.
//!
//! An index finds the records of a status, but neither by stage nor in the order of their ids. While they are few, one statement
//! reads them all. Otherwise windows of the primary key serve a stage with many records, whose page is full at once, and the
//! index, read a few partitions at a time, serves a rare one, such as retries beside many delayed events.

use super::overview::Page;
use crate::{
    model::record::{RecordId, Status},
    partition::PartitionSet,
    store::{
        Sought, StoreError,
        sql::{
            SqlStore,
            driver::{Driver, Kind::Int},
            records::numbers,
            statements::{fill, filled},
        },
    },
    telemetry::backlog::Stage,
};

const CALL: &str = "records";
/// The rows that one statement is meant to read.
const WINDOW: i64 = 50_000;
/// With more rows than that, one statement reads this many partitions.
const PARTITIONS_AT_ONCE: usize = 8;

impl<D: Driver> SqlStore<D> {
    pub(super) async fn list_stage(
        &self,
        mut sought: Sought,
        page: Page<'_>,
    ) -> Result<Vec<RecordId>, StoreError> {
        let statuses: &[Status] = match sought.stage {
            Stage::Pending if sought.is_narrow => &[Status::Delayed],
            Stage::Pending => &[Status::Pending, Status::Delayed],
            Stage::Held => &[Status::Held, Status::Delayed],
            Stage::Failed => &[Status::Failed],
            Stage::Retrying | Stage::Scheduled | Stage::Claimed => &[Status::Delayed],
        };
        let mut ids = Vec::new();
        for status in statuses {
            ids.extend(self.list_status(*status, sought, page).await?);
            ids.retain(|id| *id <= sought.up_to);
            ids.sort_unstable();
            // A record may have changed its status between two statements.
            ids.dedup();
            ids.truncate(page.limit);
            if ids.len() == page.limit {
                sought.up_to = ids.last().copied().unwrap_or(page.after);
            }
        }
        Ok(ids)
    }

    /// At least the first page, in any order.
    async fn list_status(
        &self,
        status: Status,
        sought: Sought,
        mut page: Page<'_>,
    ) -> Result<Vec<RecordId>, StoreError> {
        let given = ("{given}", status.code().to_string());
        let tokens = [
            given.clone(),
            ("{reason}", format!("'{}'", sought.stage.as_str())),
            ("{any}", if sought.is_narrow { "1 = 0" } else { "1 = 1" }.to_owned()),
        ];
        let (by_index, by_id) =
            (filled(&self.sql.in_stage, &tokens), filled(&self.sql.in_stage_window, &tokens));
        let partitions = page.filter.partitions();
        let many = [given, ("{partitions}", numbers(partitions)), ("{candidates}", WINDOW.to_string())];
        if self.read(CALL, fill(&self.sql.many_of_status, &many), Vec::new(), &[Int]).await?.is_empty() {
            return self.list_ids(CALL, &by_index, page).await;
        }
        let mut ids = Vec::new();
        loop {
            let to = self.end_of_row_window(page.after).await?.min(sought.up_to);
            let found = self.list_ids(CALL, &filled(&by_id, &[("{to}", to.to_string())]), page).await?;
            page = Page { after: to, limit: page.limit.saturating_sub(found.len()), ..page };
            ids.extend(&found);
            if page.limit == 0 || to == sought.up_to {
                return Ok(ids);
            }
            if found.is_empty() {
                break;
            }
        }
        for some in Vec::from_iter(partitions.iter()).chunks(PARTITIONS_AT_ONCE) {
            let some = numbers(PartitionSet::from_iter(some.iter().copied()));
            ids.extend(self.list_ids(CALL, &filled(&by_index, &[("{partitions}", some)]), page).await?);
        }
        Ok(ids)
    }

    /// The highest possible id if the window reaches the last row.
    async fn end_of_row_window(&self, after: RecordId) -> Result<RecordId, StoreError> {
        let sql =
            fill(&self.sql.row_window, &[("{from}", after.to_string()), ("{limit}", WINDOW.to_string())]);
        let rows = self.by_index(CALL, sql, &[Int; 2]).await?;
        Ok(rows.first().filter(|row| row.int(0) == WINDOW).map_or(RecordId::MAX, |row| row.int(1)))
    }
}
