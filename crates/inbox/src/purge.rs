//! Retention.

use std::time::Duration;

use keylane_sql::{Kind, Value};
use tokio::time::Instant;

use crate::{
    error::InboxError,
    inbox::{Inbox, InboxDatabase},
};

/// Rows per step: each step is a transaction of its own.
const STEP: u64 = 1000;
/// How much further back than the oldest row a step looks, because its statement may wait for a connection.
const MARGIN: Duration = Duration::from_secs(60);

impl<DB: InboxDatabase> Inbox<DB> {
    /// Deletes the messages of all groups that were finished, or whose lease has ended, longer ago than that, in steps of 1,000.
    /// Returns how many. Several processes may call this at once.
    ///
    /// A message that the broker delivers again after it was purged is new to the inbox: keep messages for longer
    /// than the broker does.
    ///
    /// # Errors
    /// The database's. What was deleted by then stays deleted.
    ///
    /// # Cancel safety
    /// It may be dropped at any time.
    pub async fn purge(&self, older_than: Duration) -> Result<u64, InboxError> {
        let sql = &self.shared.sql;
        let age = Value::millis(older_than);
        let mut purged = 0;
        let old = [
            ("PROCESSING", &sql.purge_abandoned),
            ("SUCCESS", &sql.purge_finished),
            ("FAILED", &sql.purge_finished),
        ];
        for (status, sql) in old {
            purged += self.purge_in_steps(sql, || vec![Value::Text(status.to_owned()), age.clone()]).await?;
        }
        Ok(purged)
    }

    /// Like [`purge`](Self::purge), for these groups only. Use it if the groups of a table differ in their retention.
    ///
    /// # Errors
    /// The database's. What was deleted by then stays deleted.
    ///
    /// # Cancel safety
    /// It may be dropped at any time.
    pub async fn purge_groups<T: Into<String>>(
        &self,
        groups: impl IntoIterator<Item = T>,
        older_than: Duration,
    ) -> Result<u64, InboxError> {
        let groups = Vec::from_iter(groups.into_iter().map(Into::into));
        if groups.is_empty() {
            return Ok(0);
        }
        let sql = &self.shared.sql;
        let old = |status: &str| {
            vec![Value::Text(status.to_owned()), Value::Exacts(groups.clone()), Value::millis(older_than)]
        };
        let mut purged = self.purge_in_steps(&sql.purge_abandoned_of_groups, || old("PROCESSING")).await?;
        for status in ["SUCCESS", "FAILED"] {
            let began = Instant::now();
            let Some(age) = self.age_of_oldest(old(status)).await? else { continue };
            let values = || [old(status), vec![Value::millis(age + began.elapsed() + MARGIN)]].concat();
            purged += self.purge_in_steps(&sql.purge_finished_of_groups, values).await?;
        }
        Ok(purged)
    }

    async fn age_of_oldest(&self, values: Vec<Value>) -> Result<Option<Duration>, InboxError> {
        let (mut session, sql) = (self.lend().await?, &self.shared.sql.oldest_of_groups);
        let read = DB::query(session.conn(), sql, values, &[Kind::Int], self.shared.named).await;
        let rows = session.end(read.map_err(InboxError::of::<DB>("purge"))).await?;
        Ok(rows.first().map(|row| row.millis(0)))
    }

    /// Repeats a statement until it finds less than a step. `values` gives its parameters before the limit.
    async fn purge_in_steps(&self, sql: &str, values: impl Fn() -> Vec<Value>) -> Result<u64, InboxError> {
        let mut purged = 0;
        loop {
            let step = self.execute("purge", sql, [values(), vec![Value::Int(STEP as i64)]].concat()).await?;
            purged += step;
            if step < STEP {
                return Ok(purged);
            }
        }
    }
}
