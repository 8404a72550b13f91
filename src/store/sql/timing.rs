//! The table of periodic events, and the check of the optional tables.

use std::time::SystemTime;

use async_trait::async_trait;

use super::{
    SqlStore,
    connection::{
        call::{begin, commit},
        cause::{lacks_right, lacks_table},
        link::Link,
    },
    driver::{Driver, Kind, Row, Value},
    epoch,
    statements::{fill, safe},
};
use crate::{
    rules::periodic::Progress,
    store::{Advance, OptionalTable, Schedules, SchemaError, StoreError, TimingStore},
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
}

impl<D: Driver> SqlStore<D> {
    async fn schedules_on(&self, link: &Link<D>) -> Result<Schedules, StoreError> {
        let read = safe(&self.sql.read_periodic);
        Ok(schedules_in(&self.read_on(link, "read schedules", read, Vec::new(), SCHEDULE).await?))
    }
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
