//! Checks of what order and atomicity depend on, and of lanes that no worker will release.

use std::collections::BTreeMap;

use async_trait::async_trait;

use super::overview::micros;
use crate::{
    model::record::RecordId,
    partition::PartitionSet,
    store::{
        AuditStore, Finding, StoreError, UnroutableLanes, Warning,
        sql::{
            SqlStore,
            connection::{
                call::{begin, commit},
                link::Link,
            },
            driver::{Driver, Kind, Value},
            records::numbers,
            reused_ids::{orphans, release_orphans},
            shrinking::in_parts,
            statements::{fill, list, safe},
        },
    },
};

#[async_trait]
impl<D: Driver> AuditStore for SqlStore<D> {
    async fn findings(&self) -> Result<Vec<Finding>, StoreError> {
        self.call("audit", async {
            let mut conn = self.audit_link().borrow().await?;
            let mut findings = self.of_sequence(&mut conn).await?;
            findings.extend(self.of_auto_increment(&mut conn).await?);
            findings.extend(self.of_mysql(&mut conn).await?);
            conn.keep();
            Ok(findings)
        })
        .await
    }

    async fn warnings(&self) -> Result<Vec<Warning>, StoreError> {
        self.setup_warnings().await
    }

    async fn unroutable(&self) -> Result<Vec<UnroutableLanes>, StoreError> {
        self.call("audit", async {
            let mut conn = self.audit_link().borrow().await?;
            let (matching, next) = self.unroutable.read::<D>(&mut conn, &self.sql).await?;
            let find = fill(&self.sql.unroutable_handlers, &[("{matching}", matching)]);
            let rows = D::query_text(&mut conn, find, &[Kind::Text, Kind::Text, Kind::Int]).await?;
            // The window stays on what it has found, so that the report does not come and go.
            if rows.is_empty() {
                self.unroutable.move_to(next);
            }
            conn.keep();
            let lanes = rows.iter().map(|row| UnroutableLanes {
                handler: row.text(0).into(),
                record_type: row.optional_text(1),
                waited: micros(row.int(2)),
            });
            Ok(lanes.collect())
        })
        .await
    }

    async fn release_orphans(&self, partitions: PartitionSet) -> Result<bool, StoreError> {
        let mut released = false;
        // Orphans come in crowds, after a TRUNCATE or a DELETE, so the next window follows at once if there were any.
        loop {
            let (found, next) = self.find_orphans(partitions).await?;
            // Up to a thousand held records return behind each.
            for ids in found.chunks(100) {
                in_parts(ids, |ids| self.release_these(ids)).await?;
            }
            self.orphans.move_to(next);
            released |= !found.is_empty();
            if found.is_empty() || next == 0 {
                return Ok(released);
            }
        }
    }
}

impl<D: Driver> SqlStore<D> {
    /// The orphans in the window, and the start of the next one. Also drops the crash counts of deleted records.
    async fn find_orphans(&self, partitions: PartitionSet) -> Result<(Vec<RecordId>, RecordId), StoreError> {
        self.call("release orphaned lanes", async {
            let mut conn = self.audit_link().borrow().await?;
            let (window, next) = self.orphans.read::<D>(&mut conn, &self.sql).await?;
            let matching = format!("{window} AND l.partition_no + 0 IN ({})", numbers(partitions));
            let found = Vec::from_iter(orphans::<D>(&mut conn, &self.sql, matching).await?);
            let calls = fill(&self.sql.calls_of_gone, &[("{partitions}", numbers(partitions))]);
            let calls = D::query_text(&mut conn, calls, &[Kind::Int]).await?;
            if !calls.is_empty() {
                let ids = [("{ids}", list(calls.iter().map(|row| row.int(0))))];
                D::execute(&mut conn, fill(&self.sql.end_tracking_of, &ids), Vec::new()).await?;
            }
            conn.keep();
            Ok((found, next))
        })
        .await
    }

    async fn release_these(&self, orphans: &[RecordId]) -> Result<(), StoreError> {
        self.call("release orphaned lanes", async {
            let mut conn = self.control.borrow().await?;
            begin::<D>(&mut conn).await?;
            release_orphans::<D>(&mut conn, &self.sql, orphans).await?;
            commit::<D>(&mut conn).await?;
            conn.keep();
            Ok(())
        })
        .await
    }

    /// An idle worker keeps its fetch connection open anyway.
    pub(in crate::store::sql) fn audit_link(&self) -> &Link<D> {
        if self.home.is_some() || self.poll.is_open() { &self.poll } else { &self.control }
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
        // `GRANT ALL ON ALL TABLES` leaves it out. Claimed mode does not read it.
        if is_readable == 0
            && D::query_text(conn, safe(&self.sql.mode), &[Kind::Text])
                .await?
                .iter()
                .all(|row| row.text(0) != "claimed")
        {
            findings.push(Finding {
                problem: format!(
                    "this user lacks the privileges on the sequence {sequence}, so no record can be fetched"
                ),
                repair: format!("GRANT USAGE, SELECT ON SEQUENCE {sequence} TO the_user"),
            });
        }
        Ok(findings)
    }

    /// In the MySQL family, ids follow the order of inserts only while one counter allocates them.
    async fn of_auto_increment(&self, conn: &mut D::Connection) -> Result<Option<Finding>, sqlx::Error> {
        let (Some(settings), Some(definition)) = (&self.sql.id_settings, &self.sql.record_definition) else {
            return Ok(None);
        };
        let rows = D::query_text(conn, safe(settings), &[Kind::Text; 2]).await?;
        let mut settings = BTreeMap::from_iter(rows.iter().map(|row| (row.text(0), row.text(1))));
        // The application overrides the step in its sessions. That value is checked at the start.
        if self.settings.on_connect.iter().any(|statement| statement.to_lowercase().contains(STEP)) {
            settings.remove(STEP);
        }
        let mut options = String::new();
        if settings.get("version").is_some_and(|version| version.contains("OceanBase")) {
            options.extend(
                D::query_text(conn, safe(definition), &[Kind::Text; 2]).await?.pop().map(|row| row.text(1)),
            );
        }
        let table = format!("{}record", self.settings.tables.quoted(D::DIALECT.quote));
        Ok(unordered_ids(&settings, &table, &options))
    }

    /// InnoDB never draws an id below a stored one, and neither does SQLite.
    async fn of_mysql(&self, conn: &mut D::Connection) -> Result<Vec<Finding>, sqlx::Error> {
        let Some(engines) = &self.sql.other_engines else {
            return Ok(Vec::new());
        };
        let schema = self.settings.tables.schema();
        let tables =
            D::query(conn, safe(engines), vec![schema.map_or(Value::Null, Value::from)], &[Kind::Text; 2])
                .await?;
        let tables = tables.iter().map(|row| {
            let table = schema.map(|schema| format!("{schema}.")).unwrap_or_default() + &row.text(0);
            Finding {
                problem: format!("the table {table} uses {}, which has no transactions", row.text(1)),
                repair: format!("ALTER TABLE {table} ENGINE = InnoDB"),
            }
        });
        Ok(tables.collect())
    }
}

const STEP: &str = "auto_increment_increment";

/// Why ids may not follow the order of inserts. A cluster setting comes before the step, which it controls.
fn unordered_ids(settings: &BTreeMap<String, String>, table: &str, definition: &str) -> Option<Finding> {
    let value = |name| settings.get(name).map_or("", String::as_str);
    let (cause, repair) = if value("wsrep_on") == "ON" && value("wsrep_auto_increment_control") == "ON" {
        (
            "Galera interleaves the ids of its nodes unless each has wsrep_auto_increment_control off"
                .to_owned(),
            "SET GLOBAL wsrep_auto_increment_control = OFF".to_owned(),
        )
    } else if !value("group_replication_group_name").is_empty()
        && value("group_replication_single_primary_mode") == "OFF"
    {
        (
            "Group Replication is in multi-primary mode".to_owned(),
            "SELECT group_replication_switch_to_single_primary_mode()".to_owned(),
        )
    } else if definition.contains("'NOORDER'") {
        (
            format!("each OceanBase node caches its own ids for {table}"),
            format!("ALTER TABLE {table} AUTO_INCREMENT_MODE = 'ORDER'"),
        )
    } else if !matches!(value(STEP), "" | "1") {
        (
            format!("{STEP} is {}, as in a cluster with several writers", value(STEP)),
            format!("SET GLOBAL {STEP} = 1"),
        )
    } else {
        return None;
    };
    Some(Finding { problem: format!("{cause}, so the records of a key can lose their order"), repair })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_setting_matters_only_in_a_cluster() {
        let control = ("wsrep_auto_increment_control", "ON");
        let primaries = ("group_replication_single_primary_mode", "OFF");
        for (settings, is_unordered) in [
            ([control, ("wsrep_on", "ON")], true),
            ([control, ("wsrep_on", "OFF")], false),
            ([primaries, ("group_replication_group_name", "a")], true),
            ([primaries, ("group_replication_group_name", "")], false),
        ] {
            let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            assert_eq!(unordered_ids(&settings, "t", "").is_some(), is_unordered, "{settings:?}");
        }
    }

    #[test]
    fn oceanbase_needs_its_ordered_mode() {
        let found = |mode| unordered_ids(&BTreeMap::new(), "t", &format!(") AUTO_INCREMENT_MODE = '{mode}'"));
        assert_eq!(found("ORDER"), None);
        assert_eq!(found("NOORDER").unwrap().repair, "ALTER TABLE t AUTO_INCREMENT_MODE = 'ORDER'");
    }
}
