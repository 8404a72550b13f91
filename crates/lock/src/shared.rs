//! The calls of the database. Each borrows a connection and has a time limit.

use std::{sync::Arc, time::Duration};

use keylane_sql::{Kind, Row, Schema, Value};
use tokio::time::{sleep, timeout};

use crate::{
    connections::{Connections, Source},
    database::LockDatabase,
    error::LockError,
    outage_log::OutageLog,
    renewal::Tickets,
    row_wait,
    rules::{self, Ahead, Attempt},
    signals::Waiters,
    statements::{LimitedDraw, Statements},
    ticket::{self, NewTicket},
};

/// Tries of a statement that the database refuses for the moment.
const TRIES: u32 = 10;

/// What all clones of a client share.
pub(crate) struct Shared<DB: LockDatabase> {
    pub(crate) pool: sqlx::Pool<DB>,
    pub(crate) connections: Connections<DB>,
    /// Separate, so that no number of requests delays a renewal.
    pub(crate) renewals: Connections<DB>,
    pub(crate) log: Arc<OutageLog>,
    pub(crate) sql: Statements,
    pub(crate) schema: Schema,
    /// Distinguishes the tickets of this client from those of others.
    pub(crate) client: String,
    /// The text of the column `owner` for requests without an owner.
    pub(crate) name: String,
    pub(crate) lease: Duration,
    /// Whether statements may have names on the server.
    pub(crate) named: bool,
    /// The statement that draws a token in a transaction of the caller, once the server is known.
    pub(crate) draw_in: std::sync::OnceLock<LimitedDraw>,
    pub(crate) waiters: Arc<Waiters>,
    pub(crate) wake: DB::Wake,
    pub(crate) tickets: Tickets,
}

/// A number in 0..1.
pub(crate) fn chance() -> f64 {
    f64::from(uuid::Uuid::now_v7().as_bytes()[15]) / 256.0
}

/// The tickets of an answer to `read_queue`.
pub(crate) fn tickets(rows: Vec<Row>) -> Vec<Ahead> {
    let ticket = |mut row: Row| {
        let (ticket, client) = (row.take_text(1), row.take_text(2));
        Some(Ahead { token: row.int(0)?, ticket, client, left: row.millis(3) })
    };
    rows.into_iter().filter_map(ticket).collect()
}

pub(crate) const READ_QUEUE: &[Kind] = &[Kind::Int, Kind::Text, Kind::Text, Kind::Int];

impl<DB: LockDatabase> Shared<DB> {
    /// Fails with [`LockError::Held`] if the resource's row stayed locked. Sets `has_connected` before it sends anything.
    pub(crate) async fn queue(
        &self,
        new: &NewTicket,
        attempt: Attempt,
        has_connected: &mut bool,
    ) -> Result<i64, LockError> {
        let queued = async {
            // Only a pooled connection may wait in the row's queue, which keeps the order of arrival.
            let (mut lent, source) =
                self.connections.acquire((!attempt.is_first).then_some(Source::Pool)).await?;
            *has_connected = true;
            let limit = rules::row_wait(attempt, source == Source::Spare, self.lease);
            let restore = row_wait::limit::<DB>(lent.conn(), limit).await?;
            let wanted_for = attempt.left.unwrap_or(self.lease);
            let token = ticket::queue::<DB>(lent.conn(), &self.sql, new, limit, wanted_for, self.named).await;
            match restore.finish(lent, token).await {
                Err(error) if row_wait::has_expired::<DB>(&error) => Ok(None),
                token => token,
            }
        };
        self.limited("queue", queued).await?.ok_or_else(|| LockError::Held { resource: new.resource.clone() })
    }

    /// The two highest tickets of a resource up to a token.
    pub(crate) async fn read_queue(&self, resource: &str, token: i64) -> Result<Vec<Ahead>, LockError> {
        let values = vec![Value::Exact(resource.to_owned()), Value::Int(token)];
        Ok(tickets(self.rows("read queue", &self.sql.read_queue, values, READ_QUEUE).await?))
    }

    /// The token of a ticket, if it is in its queue.
    pub(crate) async fn find(&self, ticket: &str) -> Result<Option<i64>, LockError> {
        let values = vec![Value::Text(ticket.to_owned())];
        let rows = self.rows("find", &self.sql.find, values, &[Kind::Int]).await?;
        Ok(rows.first().and_then(|row| row.int(0)))
    }

    /// Deletes a ticket that has expired, unless it was renewed meanwhile.
    pub(crate) async fn evict(&self, resource: &str, ahead: &Ahead) -> Result<(), LockError> {
        let values = vec![Value::Exact(resource.to_owned()), Value::Int(ahead.token)];
        self.run("evict", &self.sql.evict, values).await.map(drop)
    }

    pub(crate) async fn run(
        &self,
        call: &'static str,
        sql: &str,
        values: Vec<Value>,
    ) -> Result<u64, LockError> {
        let done = async {
            let (mut lent, _) = self.connections.acquire(None).await?;
            let done = DB::execute(lent.conn(), sql, values, self.named).await;
            Ok(lent.finish(done).await?.rows)
        };
        self.limited(call, done).await
    }

    pub(crate) async fn rows(
        &self,
        call: &'static str,
        sql: &str,
        values: Vec<Value>,
        kinds: &'static [Kind],
    ) -> Result<Vec<Row>, LockError> {
        let read = async {
            let (mut lent, _) = self.connections.acquire(None).await?;
            let rows = DB::query(lent.conn(), sql, values, kinds, self.named).await;
            lent.finish(rows).await
        };
        self.limited(call, read).await
    }

    /// Limits a call to the length of a lease, because a later answer is useless.
    pub(crate) async fn limited<T>(
        &self,
        call: &'static str,
        work: impl Future<Output = Result<T, sqlx::Error>>,
    ) -> Result<T, LockError> {
        let limit = self.lease;
        let done = timeout(limit, work).await.map_err(|_| LockError::NoAnswer { call, limit })?;
        done.map_err(|error| {
            // A conflict with another transaction is retried too, but is routine.
            let is_outage =
                DB::is_retryable(&error) && !error.as_database_error().is_some_and(DB::is_passing);
            let error = LockError::of::<DB>(call)(error);
            if is_outage {
                self.log.warn(&error);
            }
            error
        })
    }
}

/// Repeats a call a few times, while a repetition may succeed.
pub(crate) async fn again<T, F>(call: impl FnMut() -> F) -> Result<T, LockError>
where
    F: Future<Output = Result<T, LockError>>,
{
    retry(TRIES, call).await
}

/// Repeats a call while a repetition may succeed. The caller's timeout ends it.
pub(crate) async fn persist<T, F>(call: impl FnMut() -> F) -> Result<T, LockError>
where
    F: Future<Output = Result<T, LockError>>,
{
    retry(u32::MAX, call).await
}

async fn retry<T, F>(retries: u32, mut call: impl FnMut() -> F) -> Result<T, LockError>
where
    F: Future<Output = Result<T, LockError>>,
{
    let mut failed = 0;
    loop {
        match call().await {
            Err(error) if error.is_retryable() && failed < retries => {
                failed += 1;
                sleep(rules::backoff(failed, chance())).await;
            }
            done => return done,
        }
    }
}
