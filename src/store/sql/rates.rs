//! The table of rates, and the wakes of the records that wait for one.

use std::collections::BTreeMap;

use async_trait::async_trait;

use super::{
    SqlStore,
    dialect::Family,
    driver::{
        Driver,
        Kind::{self, Int, Text},
        Row,
    },
    statements::{fill, filled, list, literal, safe},
};
use crate::{
    model::record::RecordId,
    rules::rate::shared::{PURGED_AFTER, Reservation},
    store::{FenceRow, RateStore, StoreError, WantedTurns},
};

/// The rows that one step of a purge reads.
const PAGE: usize = 1_000;

#[async_trait]
impl<D: Driver> RateStore for SqlStore<D> {
    async fn reserve_rates(&self, wanted: &[WantedTurns]) -> Result<Vec<i64>, StoreError> {
        // All is one message, so that a frozen client holds no lock.
        let (begin, each, end) = match D::FAMILY {
            Family::Postgres => ("", include_str!("scripts/postgres_reserve_rate.sql"), ""),
            Family::MySql => {
                ("START TRANSACTION;", include_str!("scripts/mysql_reserve_rate.sql"), "; COMMIT")
            }
            // Otherwise each statement would wait for the other writers anew, while the first turns expire.
            Family::Sqlite => {
                ("BEGIN IMMEDIATE;", include_str!("scripts/sqlite_reserve_rate.sql"), "; COMMIT")
            }
        };
        let each = D::DIALECT.render(each, &self.settings.tables);
        // Replicas lock the rows in the same order, or they could deadlock.
        let mut order = Vec::from_iter(wanted.iter().enumerate());
        order.sort_by_key(|(_, wanted)| &wanted.name);
        let statements = Vec::from_iter(order.iter().map(|(_, wanted)| reservation(&each, wanted)));
        let script = safe(&format!("{begin}\n{}{end}", statements.join(";\n")).into());
        self.call("reserve rate", async {
            let mut conn = self.rates.borrow().await?;
            let rows = D::query_text(&mut conn, script, &[Int]).await?;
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

    async fn locked_rates(&self, names: &[String]) -> Result<Vec<String>, StoreError> {
        let (find, mut found) = (include_str!("scripts/find_rates.sql"), BTreeMap::<String, i64>::new());
        for row in self.on_rates("find locked rates", find, &[keys(names)], &[Text, Int]).await? {
            *found.entry(row.text(0)).or_default() += row.int(1);
        }
        Ok(found.into_iter().filter(|(_, count)| *count > 0).map(|(name, _)| name).collect())
    }

    async fn purge_rates(&self, after: &str) -> Result<Option<String>, StoreError> {
        const CALL: &str = "purge rates";
        let page = [("{limit}", PAGE.to_string()), ("{key}", literal(after))];
        let rows = self.on_rates(CALL, include_str!("scripts/rates_after.sql"), &page, &[Text, Int]).await?;
        let idle = rows.iter().filter(|row| i128::from(row.int(1)) > PURGED_AFTER.as_micros() as i128);
        let mut idle = Vec::from_iter(idle.map(|row| row.text(0)));
        if !idle.is_empty() {
            let locked = self.locked_rates(&idle).await?;
            idle.retain(|name| !locked.contains(name));
        }
        if !idle.is_empty() {
            let tokens = [("{given}", PURGED_AFTER.as_micros().to_string()), keys(&idle)];
            self.on_rates(CALL, include_str!("scripts/delete_rates.sql"), &tokens, &[]).await?;
        }
        Ok(rows.get(PAGE - 1).map(|row| row.text(0)))
    }

    async fn wake(&self, fence: FenceRow, ids: &[RecordId]) -> Result<usize, StoreError> {
        let find = fill(&self.sql.wakeable, &[("{ids}", list(ids.iter().copied()))]);
        self.call("wake", async {
            let mut conn = self.rates.borrow().await?;
            let (found, mut woken) = (D::query_text(&mut conn, find, &[Int]).await?, 0);
            if !found.is_empty() {
                let tokens = [
                    ("{ids}", list(found.iter().map(|row| row.int(0)))),
                    ("{instance}", format!("'{}'", fence.instance)),
                    ("{home}", fence.server.0.to_string()),
                ];
                woken = D::execute(&mut conn, fill(&self.sql.wake, &tokens), Vec::new()).await?;
            }
            conn.keep();
            Ok(woken as usize)
        })
        .await
    }
}

impl<D: Driver> SqlStore<D> {
    /// Runs a script on the table, which an older schema lacks.
    async fn on_rates(
        &self,
        call: &'static str,
        script: &str,
        tokens: &[(&'static str, String)],
        kinds: &'static [Kind],
    ) -> Result<Vec<Row>, StoreError> {
        let script = fill(&D::DIALECT.render(script, &self.settings.tables), tokens);
        self.call(call, async {
            let mut conn = self.rates.borrow().await?;
            let rows = D::query_text(&mut conn, script, kinds).await?;
            conn.keep();
            Ok(rows)
        })
        .await
    }
}

fn keys(names: &[String]) -> (&'static str, String) {
    ("{keys}", Vec::from_iter(names.iter().map(|name| literal(name))).join(", "))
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
