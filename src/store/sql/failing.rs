//! Failed and delayed records as statements take them, and the column `failing_since`.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use serde::Serialize;

use super::{
    SqlStore,
    decode::age,
    driver::{Driver, Kind::Int},
    statements::{fill, filled, list, together},
};
use crate::{
    model::record::{Delay, RecordId, Status},
    store::{FailingStore, StoreError, stage},
};

/// The part of a record's JSON that `write_failures` and `claimed_fail` have in common.
#[derive(Serialize)]
pub(super) struct Failure {
    /// 1 if the failed attempt counts, else 0.
    counted: u32,
    status: i64,
    /// The delay until the next attempt, in microseconds.
    delay: Option<i64>,
    /// `None` keeps the stored one.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// 1 if the record is failing from now on, else 0.
    failing: u32,
}

impl Failure {
    pub(super) fn delayed(delay: &Delay) -> Self {
        Self {
            counted: delay.counted.into(),
            status: Status::Delayed.code(),
            delay: Some(delay.duration.as_micros().try_into().unwrap_or(i64::MAX)),
            error: stage::encode(delay).map(Into::into),
            failing: delay.is_failure().into(),
        }
    }

    pub(super) fn failed(error: &str, counted: bool) -> Self {
        let error = Some(stage::escape(error).into());
        Self { counted: counted.into(), status: Status::Failed.code(), delay: None, error, failing: 0 }
    }
}

/// The records of a settle that a circuit has held back, by the microseconds. These are rounded down, so that many records
/// share them.
#[derive(Default)]
pub(super) struct HeldBack(BTreeMap<u128, Vec<RecordId>>);

impl HeldBack {
    pub(super) fn add(&mut self, id: RecordId, delay @ Delay { held_for, .. }: &Delay) {
        if delay.is_failure() && !held_for.is_zero() {
            self.0.entry(held_for.as_millis() / 100 * 100_000).or_default().push(id);
        }
    }
}

impl<D: Driver> SqlStore<D> {
    /// Call it after the records are locked and stale outcomes are left out, and before anything else changes them.
    pub(super) async fn backdate(
        &self,
        conn: &mut D::Connection,
        HeldBack(held): &HeldBack,
    ) -> Result<(), sqlx::Error> {
        if held.is_empty() {
            return Ok(());
        }
        let cases = held.iter().map(|(micros, ids)| format!(" WHEN id IN ({}) THEN {micros}", listed(ids).1));
        let given = ("{given}", format!("CASE{} END", String::from_iter(cases)));
        let values = [("{ids}", list(held.values().flatten().copied())), given];
        let statements = [&self.sql.start_failing, &self.sql.backdate_failing];
        D::script(conn, together(statements.map(|sql| filled(sql, &values)))).await
    }

    /// An operator has retried these records.
    pub(super) async fn restart_failing(
        &self,
        conn: &mut D::Connection,
        ids: Vec<RecordId>,
    ) -> Result<(), sqlx::Error> {
        if !ids.is_empty() {
            D::script(conn, fill(&self.sql.restart_failing, &[listed(&ids)])).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl<D: Driver> FailingStore for SqlStore<D> {
    async fn failing_for(&self, ids: &[RecordId]) -> Result<BTreeMap<RecordId, Duration>, StoreError> {
        let rows =
            self.by_index("failing for", fill(&self.sql.failing_for, &[listed(ids)]), &[Int, Int]).await?;
        Ok(rows.iter().map(|row| (row.int(0), age(row.int(1)))).collect())
    }

    async fn still_waiting(&self, ids: &[RecordId]) -> Result<Vec<RecordId>, StoreError> {
        let rows =
            self.by_index("still waiting", fill(&self.sql.still_waiting, &[listed(ids)]), &[Int]).await?;
        Ok(rows.iter().map(|row| row.int(0)).collect())
    }
}

fn listed(ids: &[RecordId]) -> (&'static str, String) {
    ("{ids}", list(ids.iter().copied()))
}
