//! Checks of what order and atomicity depend on, and of lanes that no worker will release.

use std::time::Duration;

use async_trait::async_trait;

use super::{
    SqlStore,
    call::{begin, commit},
    driver::{Driver, Kind, Value},
    link::Link,
    overview::micros,
    records::numbers,
    reused_ids::{orphans, release_orphans},
    statements::{fill, list, safe},
};
use crate::{
    model::name::Name,
    partition::PartitionSet,
    store::{AuditStore, Finding, StoreError},
};

#[async_trait]
impl<D: Driver> AuditStore for SqlStore<D> {
    async fn findings(&self) -> Result<Vec<Finding>, StoreError> {
        self.call("audit", async {
            let mut conn = self.audit_link().borrow().await?;
            let mut findings = self.of_sequence(&mut conn).await?;
            findings.extend(self.of_mysql(&mut conn).await?);
            conn.keep();
            Ok(findings)
        })
        .await
    }

    async fn unroutable(&self) -> Result<Vec<(Name, Duration)>, StoreError> {
        self.call("audit", async {
            let mut conn = self.audit_link().borrow().await?;
            let rows =
                D::query_text(&mut conn, safe(&self.sql.unroutable_handlers), &[Kind::Text, Kind::Int])
                    .await?;
            conn.keep();
            Ok(rows.iter().map(|row| (row.text(0).into(), micros(row.int(1)))).collect())
        })
        .await
    }

    async fn release_orphans(&self, partitions: PartitionSet) -> Result<bool, StoreError> {
        self.call("release orphaned lanes", async {
            let mut conn = self.audit_link().borrow().await?;
            let matching = format!("l.partition_no IN ({})", numbers(partitions));
            let found = Vec::from_iter(orphans::<D>(&mut conn, &self.sql, matching).await?);
            let calls = fill(&self.sql.calls_of_gone, &[("{partitions}", numbers(partitions))]);
            let calls = D::query_text(&mut conn, calls, &[Kind::Int]).await?;
            if !calls.is_empty() {
                let ids = [("{ids}", list(calls.iter().map(|row| row.int(0))))];
                D::execute(&mut conn, fill(&self.sql.end_tracking_of, &ids), Vec::new()).await?;
            }
            conn.keep();
            // Up to a thousand held records return behind each.
            for ids in found.chunks(100) {
                let mut conn = self.control.borrow().await?;
                begin::<D>(&mut conn).await?;
                release_orphans::<D>(&mut conn, &self.sql, ids).await?;
                commit::<D>(&mut conn).await?;
                conn.keep();
            }
            Ok(!found.is_empty())
        })
        .await
    }
}

impl<D: Driver> SqlStore<D> {
    /// An idle worker keeps its fetch connection open anyway.
    fn audit_link(&self) -> &Link<D> {
        if self.poll.is_open() { &self.poll } else { &self.control }
    }

    /// On PostgreSQL, ids follow the order of inserts only as the migrations have set up their sequence.
    async fn of_sequence(&self, conn: &mut D::Connection) -> Result<Vec<Finding>, sqlx::Error> {
        let mut findings = Vec::new();
        let (Some(settings), Some(ahead)) = (&self.sql.id_sequence, &self.sql.ids_ahead) else {
            return Ok(findings);
        };
        let Some(row) = D::query_text(conn, safe(settings), &[Kind::Int; 5]).await?.pop() else {
            return Ok(findings);
        };
        let [cache, step, cycles, has_default, is_readable] = [0, 1, 2, 3, 4].map(|column| row.int(column));
        let table = format!("{}record", self.settings.tables.quoted(D::DIALECT.quote));
        let sequence = format!("{table}_id_seq");
        let mut found = |cause: String, repair| {
            findings.push(Finding {
                problem: format!("{cause}, so the records of a key can lose their order"),
                repair,
            });
        };
        let options = [
            (cache > 1, format!("CACHE {cache}"), "CACHE 1"),
            (step < 1, format!("INCREMENT {step}"), "INCREMENT 1"),
            (cycles == 1, "CYCLE".to_owned(), "NO CYCLE"),
        ];
        for (_, has, needs) in options.into_iter().filter(|(is_wrong, ..)| *is_wrong) {
            found(format!("the sequence {sequence} has {has}"), format!("ALTER SEQUENCE {sequence} {needs}"));
        }
        if has_default == 0 {
            let default =
                format!("CASE WHEN pg_current_xact_id() IS NOT NULL THEN nextval('{sequence}') END");
            found(
                format!("the default of {table}.id was changed"),
                format!("ALTER TABLE {table} ALTER id SET DEFAULT {default}"),
            );
        }
        if is_readable == 1
            && let Some(row) = D::query_text(conn, safe(ahead), &[Kind::Int; 2]).await?.pop()
            && let Some(highest) = row.optional_int(1)
        {
            found(
                format!("the sequence {sequence} is at {}, below the record id {highest}", row.int(0)),
                format!("SELECT setval('{sequence}', greatest({highest}, nextval('{sequence}')))"),
            );
        }
        Ok(findings)
    }

    /// InnoDB never draws an id below a stored one, and neither does SQLite.
    async fn of_mysql(&self, conn: &mut D::Connection) -> Result<Vec<Finding>, sqlx::Error> {
        let (Some(step), Some(engines)) = (&self.sql.id_step, &self.sql.other_engines) else {
            return Ok(Vec::new());
        };
        let schema = self.settings.tables.schema();
        let steps = D::query_text(conn, safe(step), &[Kind::Int]).await?;
        let tables =
            D::query(conn, safe(engines), vec![schema.map_or(Value::Null, Value::from)], &[Kind::Text; 2])
                .await?;
        let steps = steps.iter().map(|row| row.int(0)).filter(|step| *step != 1).map(|step| Finding {
            problem: format!("auto_increment_increment is {step}, as in a cluster with several writers"),
            repair: "SET GLOBAL auto_increment_increment = 1".to_owned(),
        });
        let tables = tables.iter().map(|row| {
            let table = schema.map(|schema| format!("{schema}.")).unwrap_or_default() + &row.text(0);
            Finding {
                problem: format!("the table {table} uses {}, which has no transactions", row.text(1)),
                repair: format!("ALTER TABLE {table} ENGINE = InnoDB"),
            }
        });
        Ok(steps.chain(tables).collect())
    }
}
