//! The tables of periodic events and shared rates.

use std::{collections::BTreeMap, time::SystemTime};

use async_trait::async_trait;

use super::{
    SqlStore,
    connection::{
        call::{begin, commit},
        cause::{lacks_right, lacks_table},
        link::Link,
    },
    dialect::Family,
    driver::{Driver, Kind, Row, Value},
    epoch,
    statements::{fill, filled, literal, safe},
};
use crate::{
    rules::{periodic::Progress, rate::shared::Reservation},
    store::{Advance, OptionalTable, Schedules, SchemaError, StoreError, TimingStore, WantedTurns},
};

/// The version of the schema that adds both tables.
const ADDED_IN: i64 = 11;
const SCHEDULE: &[Kind] = &[Kind::Text, Kind::Int, Kind::Int, Kind::Int];

#[async_trait]
impl<D: Driver> TimingStore for SqlStore<D> {
    async fn check_table(&self, table: OptionalTable) -> Result<(), SchemaError> {
        let (table, feature) = match table {
            OptionalTable::Periodic => ("periodic", "periodic events"),
            OptionalTable::Rate => ("rate", "shared rates"),
        };
        let found = self.read("meta", safe(&self.sql.meta), Vec::new(), &[Kind::Int]).await?;
        if let Some(found) = found.first().map(|row| row.int(0)).filter(|found| *found < ADDED_IN) {
            return Err(SchemaError::Older { found, needed: ADDED_IN });
        }
        let probe = D::DIALECT.render(include_str!("scripts/probe_table.sql"), &self.settings.tables);
        let probe = fill(&probe, &[("{table}", table.to_owned())]);
        match self.write("probe write", &probe.0, Vec::new()).await {
            Err(error) if lacks_right::<D>(&error) => {
                let prefix = self.settings.tables.prefix();
                let line = format!(
                    "{feature} need to read and write {prefix}{table}: run the output of `keylane grants \
                     worker` for this database user"
                );
                Err(StoreError { line, ..error }.into())
            }
            probed => Ok(probed.map(drop)?),
        }
    }

    async fn schedules(&self) -> Result<Schedules, StoreError> {
        self.schedules_on(&self.ticks).await
    }

    async fn readable_schedules(&self) -> Result<Option<Schedules>, StoreError> {
        if let Some(sql) = &self.sql.may_read_periodic
            && self.read("read schedules", safe(sql), Vec::new(), &[]).await?.is_empty()
        {
            return Ok(None);
        }
        match self.schedules_on(&self.control).await {
            Err(error)
                if lacks_right::<D>(&error) || error.cause.downcast_ref().is_some_and(lacks_table::<D>) =>
            {
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    async fn advance_schedule(&self, advance: Advance<'_>) -> Result<bool, StoreError> {
        let Advance { name, from, to, records, is_strict } = advance;
        let Some(from) = from else {
            let values = vec![name.into(), micros(to.created), micros(to.next)];
            return Ok(
                self.write_on(&self.ticks, "add schedule", &self.sql.insert_periodic, values).await? == 1
            );
        };
        let last = |progress: Progress| micros(progress.last.unwrap_or(SystemTime::UNIX_EPOCH));
        let values = vec![last(to), micros(to.next), name.into(), last(from), micros(from.next)];
        let advanced = self.call("tick", async {
            let mut conn = self.ticks.borrow().await?;
            begin::<D>(&mut conn).await?;
            let is_first = D::execute(&mut conn, safe(&self.sql.advance_periodic), values).await? == 1;
            if let Some(record) = records.first().filter(|_| is_first) {
                let producer = D::producer(&self.settings.tables);
                let inserted = async {
                    if is_strict {
                        D::lock_keys(&mut conn, &producer, &[&record.key]).await?;
                    }
                    D::insert(&mut conn, &producer, records).await
                };
                if let Err(error) = inserted.await {
                    return Ok(Err(error));
                }
            }
            commit::<D>(&mut conn).await?;
            conn.keep();
            Ok(Ok(is_first))
        });
        advanced.await?
    }

    async fn forget_schedule(&self, name: &str, progress: Progress) -> Result<(), StoreError> {
        let values = vec![name.into(), micros(progress.next)];
        self.write_on(&self.ticks, "forget schedule", &self.sql.delete_periodic, values).await.map(drop)
    }

    async fn reserve_rates(&self, wanted: &[WantedTurns]) -> Result<Vec<i64>, StoreError> {
        // All is one message, so that a frozen client holds no lock.
        let (begin, each, end) = match D::FAMILY {
            // A reservation is soon used up, so the commit does not wait for the disk.
            Family::Postgres => {
                ("SET LOCAL synchronous_commit = off;", include_str!("scripts/postgres_reserve_rate.sql"), "")
            }
            Family::MySql => {
                ("START TRANSACTION;", include_str!("scripts/mysql_reserve_rate.sql"), "; COMMIT")
            }
            Family::Sqlite => ("", include_str!("scripts/sqlite_reserve_rate.sql"), ""),
        };
        let each = D::DIALECT.render(each, &self.settings.tables);
        // Replicas lock the rows in the same order, or they could deadlock.
        let mut order = Vec::from_iter(wanted.iter().enumerate());
        order.sort_by_key(|(_, wanted)| &wanted.name);
        let statements = Vec::from_iter(order.iter().map(|(_, wanted)| reservation(&each, wanted)));
        let script = safe(&format!("{begin}\n{}{end}", statements.join(";\n")).into());
        self.call("reserve rate", async {
            let mut conn = self.rates.borrow().await?;
            let rows = D::query_text(&mut conn, script, &[Kind::Int]).await?;
            conn.keep();
            if rows.len() != wanted.len() {
                return Err(sqlx::Error::RowNotFound);
            }
            let ends =
                BTreeMap::from_iter(order.iter().zip(rows).map(|((place, _), row)| (place, row.int(0))));
            Ok(ends.into_values().collect())
        })
        .await
    }
}

impl<D: Driver> SqlStore<D> {
    async fn schedules_on(&self, link: &Link<D>) -> Result<Schedules, StoreError> {
        let read = safe(&self.sql.read_periodic);
        Ok(schedules_in(&self.read_on(link, "read schedules", read, Vec::new(), SCHEDULE).await?))
    }
}

fn reservation(template: &str, WantedTurns { name, limit, turns }: &WantedTurns) -> String {
    let Reservation { time, backdated, horizon } = Reservation::new(*limit, *turns);
    let values = [
        ("{given}", time.as_nanos().div_ceil(1_000).to_string()),
        ("{from}", backdated.as_micros().to_string()),
        ("{to}", horizon.as_micros().to_string()),
        ("{key}", literal(name)),
    ];
    filled(template, &values)
}

fn micros(time: SystemTime) -> Value {
    i64::try_from(epoch::since(time).as_micros()).unwrap_or(i64::MAX).into()
}

fn schedules_in(rows: &[Row]) -> Schedules {
    let mut schedules = Schedules { now: SystemTime::UNIX_EPOCH, progress: Default::default() };
    for row in rows {
        let [created, next] = [1, 3].map(|column| epoch::after(row.int(column)));
        let last = row.optional_int(2).map(epoch::after);
        match row.optional_text(0) {
            Some(name) => drop(schedules.progress.insert(name, Progress { created, last, next })),
            None => schedules.now = created,
        }
    }
    schedules
}
