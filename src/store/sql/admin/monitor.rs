//! Bounded reads for operators and monitoring, pauses, and replays.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use sqlx::AssertSqlSafe;

use super::overview::{lane, micros};
use crate::{
    handler::is_valid_name,
    model::{
        instance::InstanceState,
        name::Name,
        record::{Lane, RecordId, Status},
    },
    partition::Partition,
    store::{
        FailedRecord, FailureSummary, History, Instance, Mode, MonitorStore, NewInstance, RecordState,
        Reported, StoreError,
        monitor::{HistoryRow, switch},
        sql::{
            SqlStore,
            connection::call::{begin, commit},
            dialect::Family,
            driver::{
                Driver,
                Kind::{self, Int, Text},
                Row,
            },
            statements::{fill, list, safe},
        },
        stage::{stage, wait_of},
    },
    telemetry::backlog::Census,
};

/// The columns of a summary, followed by those of a state.
const STATE: &[Kind] = &[Int, Int, Text, Text, Text, Int, Text, Int, Int, Int, Text, Int, Int, Int];
/// The columns of a state with the time since the record was created, and since it last began to wait.
const AGE: usize = 7;
pub(super) const WAITING_FOR: usize = 12;

#[async_trait]
impl<D: Driver> MonitorStore for SqlStore<D> {
    async fn switches(&self) -> Result<(Mode, BTreeSet<Name>), StoreError> {
        let rows = self.read("switches", safe(&self.sql.switches), Vec::new(), &[Text, Text]).await?;
        let claimed = rows.iter().any(|row| row.text(0) == Mode::Claimed.as_str());
        Ok((if claimed { Mode::Claimed } else { Mode::Partitioned }, paused_in(&rows)))
    }

    async fn set_paused(&self, handlers: &[Name], paused: bool) -> Result<bool, StoreError> {
        self.call("set paused", async {
            let mut conn = self.control.borrow().await?;
            begin::<D>(&mut conn).await?;
            D::execute(&mut conn, safe(&self.sql.count_change), Vec::new()).await?;
            let mut set =
                paused_in(&D::query_text(&mut conn, safe(&self.sql.switches), &[Text, Text]).await?);
            let changed = switch(&mut set, handlers, paused);
            let text = Vec::from_iter(set.iter().map(Name::as_str)).join(" ");
            D::execute(&mut conn, safe(&self.sql.set_paused), vec![text.into()]).await?;
            commit::<D>(&mut conn).await?;
            conn.keep();
            Ok(changed)
        })
        .await
    }

    async fn census(&self, cap: u64) -> Result<Census, StoreError> {
        self.take_census(cap).await
    }

    async fn front(
        &self,
        partition: Partition,
        limit: usize,
    ) -> Result<Vec<(RecordId, Lane, Status)>, StoreError> {
        let sql = fill(
            &self.sql.front,
            &[("{from}", partition.number().to_string()), ("{limit}", limit.to_string())],
        );
        let rows = self.by_index("front", sql, &[Int, Text, Text, Int]).await?;
        let records = rows.iter().filter_map(|row| {
            let lane = Lane { partition, key: row.text(1).into(), handler: row.text(2).into() };
            Some((row.int(0), lane, Status::from_code(row.int(3))?))
        });
        Ok(records.collect())
    }

    async fn record_states(&self, ids: &[RecordId]) -> Result<Vec<RecordState>, StoreError> {
        self.read_states(ids, AGE).await
    }

    async fn dead_letter_summaries(&self, ids: &[RecordId]) -> Result<Vec<FailureSummary>, StoreError> {
        let sql = fill(&self.sql.dead_letter_summaries, &[("{ids}", list(ids.iter().copied()))]);
        Ok(self.by_index("dead letters", sql, &STATE[..8]).await?.iter().filter_map(summary).collect())
    }

    async fn any_record(&self, id: RecordId) -> Result<Option<FailedRecord>, StoreError> {
        Ok(self.list_records("record", &self.sql.any_record, &[id]).await?.pop())
    }

    async fn write_report(&self, me: &NewInstance, mode: Mode, report: String) -> Result<(), StoreError> {
        let mut values = vec![report.into(), me.id.to_string().into()];
        let written = self.write_on(&self.reports, "report", &self.sql.write_report, values.clone()).await?;
        if written == 0 && mode == Mode::Claimed {
            values.extend([me.name.as_str().into(), me.version.as_str().into()]);
            self.write("report", &self.sql.join_claimer, values).await?;
        }
        Ok(())
    }

    async fn reports(&self, within: Duration) -> Result<Vec<Reported>, StoreError> {
        const KINDS: &[Kind] = &[Text, Text, Text, Text, Int, Int, Text, Int];
        let values = vec![(within.as_micros() as i64).into()];
        let rows = self.read_on(&self.reports, "reports", safe(&self.sql.reports), values, KINDS).await?;
        let reports = rows.iter().filter_map(|row| {
            let instance = Instance {
                id: row.text(0).parse().ok()?,
                name: row.text(1),
                version: row.text(2),
                state: if row.text(3) == "CLAIMING" {
                    InstanceState::Active
                } else {
                    row.text(3).parse().ok()?
                },
                started: micros(row.int(4)),
                last_beat: micros(row.int(5)),
                partitions: 0,
            };
            Some(Reported { instance, report: row.optional_text(6).map(|text| (text, micros(row.int(7)))) })
        });
        Ok(reports.collect())
    }

    async fn history_end(&self) -> Result<RecordId, StoreError> {
        let rows = self.read("history", safe(&self.sql.history_end), Vec::new(), &[Int, Int]).await?;
        Ok(rows.first().map_or(0, |row| row.int(0).max(row.int(1))))
    }

    async fn history(
        &self,
        of: History,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<HistoryRow>, StoreError> {
        let (sql, values) =
            (fill(&self.sql.history, &[table(of)]), vec![after.into(), (limit as i64).into()]);
        let rows =
            self.read("history", sql, values, &[Int, Int, Text, Text, Kind::Uuid, Int, Int, Int]).await?;
        let row = |row: &Row| {
            Some(HistoryRow {
                id: row.int(0),
                lane: lane(row, 1)?,
                event_id: row.uuid(4)?,
                completed: row.optional_int(5).map(micros).zip(row.optional_int(6)),
                by_fallback: row.int(7) > 0,
            })
        };
        Ok(rows.iter().filter_map(row).collect())
    }

    async fn replay(&self, of: History, ids: &[RecordId]) -> Result<u64, StoreError> {
        let positions = ids.iter().enumerate().map(|(position, id)| format!("WHEN {id} THEN {position} "));
        let tokens = [table(of), ("{ids}", list(ids.iter().copied())), ("{positions}", positions.collect())];
        let sql = fill(&self.sql.replay, &tokens);
        let find = if D::FAMILY == Family::Postgres { "strpos" } else { "instr" };
        let sql = fill(&sql.0, &[("{from}", format!("{find}(headers, '{{')")), ("{open}", "{".to_owned())]);
        self.write("replay", &sql.0, Vec::new()).await
    }
}

impl<D: Driver> SqlStore<D> {
    /// `age` is the column that becomes the age of each summary.
    pub(super) async fn read_states(
        &self,
        ids: &[RecordId],
        age: usize,
    ) -> Result<Vec<RecordState>, StoreError> {
        let sql = fill(&self.sql.record_states, &[("{ids}", list(ids.iter().copied()))]);
        let rows = self.by_index("record states", sql, STATE).await?;
        let states = rows.iter().filter_map(|row| {
            let (status, claimed) = (Status::from_code(row.int(8))?, row.optional_text(10).is_some());
            let due_in = (row.int(9) < 0).then(|| micros(row.int(9).saturating_neg()));
            let wait = wait_of(status, claimed, row.optional_text(6).as_deref());
            Some(RecordState {
                wait,
                failing_for: micros(row.int(13)),
                summary: FailureSummary { age: micros(row.int(age)), ..summary(row)? },
                status,
                stage: stage(status, claimed, wait, due_in.is_none()),
                due_in,
                claimed,
                stopped_by: row.optional_int(11),
            })
        });
        Ok(states.collect())
    }

    /// Reads on the fetch connection, whose plans use indexes whatever the statistics say.
    pub(in crate::store::sql) async fn by_index(
        &self,
        name: &'static str,
        sql: AssertSqlSafe<Arc<str>>,
        kinds: &'static [Kind],
    ) -> Result<Vec<Row>, StoreError> {
        let read = || {
            self.call(name, async {
                let mut conn = self.poll.borrow().await?;
                let rows = D::query_text(&mut conn, safe(&sql.0), kinds).await?;
                conn.keep();
                Ok(rows)
            })
        };
        self.poll.reconnecting(read).await
    }
}

/// The ids become part of statements, so anything else in the column is ignored.
fn paused_in(rows: &[Row]) -> BTreeSet<Name> {
    let text = rows.first().map(|row| row.text(1)).unwrap_or_default();
    text.split_whitespace().filter(|id| is_valid_name(id)).map(Name::from).collect()
}

pub(super) fn table(of: History) -> (&'static str, String) {
    ("{table}", if of == History::Archive { "archive" } else { "record" }.to_owned())
}

fn summary(row: &Row) -> Option<FailureSummary> {
    Some(FailureSummary {
        id: row.int(0),
        lane: lane(row, 1)?,
        record_type: row.text(4),
        attempts: u32::try_from(row.int(5)).unwrap_or(u32::MAX),
        error: row.text(6),
        age: micros(row.int(7)),
        due_in: None,
    })
}
