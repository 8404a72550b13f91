//! A lock that lasts until the caller's own transaction ends.

mod mysql;

use std::time::Duration;

use keylane_sql::{Family, Kind, Probe, Value};
use sqlx::Connection;
use tokio::time::{Instant, timeout_at};

use crate::{
    client::LockClient,
    database::LockDatabase,
    error::LockError,
    request::{LONGEST_RESOURCE, check},
    rules::{Standing, standing_without_ticket},
    shared::{READ_QUEUE, persist, tickets},
    statements::{LIMIT_POSTGRES, RESTORE_POSTGRES},
    ticket,
};

/// A statement needs some time even if the resource is free.
const SHORTEST_LIMIT: Duration = Duration::from_millis(100);
/// Servers count their limits in 31 bits of milliseconds.
const LONGEST_LIMIT: Duration = Duration::from_millis(i32::MAX as u64);
/// How long after the timeout the server may take to end the statement, before the call abandons it.
const GRACE: Duration = Duration::from_secs(1);

impl<DB: LockDatabase> LockClient<DB> {
    /// Locks a resource until the end of the caller's transaction, which sqlx has begun. Returns the fencing token.
    /// There is no lease and nothing to release: a commit, a rollback and the end of the connection all free the
    /// lock.
    ///
    /// Later requests wait in the database behind the row of the resource, each with a connection. Keep the
    /// transaction short. A rollback gives the token back to the next holder.
    ///
    /// ```no_run
    /// # #[cfg(feature = "postgres")]
    /// # async fn run(locks: keylane_lock::LockClient<sqlx::Postgres>) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut tx = locks.pool().begin().await?;
    /// locks.lock_in(&mut tx, "account-7").await?;
    /// sqlx::query("UPDATE account SET balance = balance - 5 WHERE id = 7").execute(&mut *tx).await?;
    /// tx.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Roll the transaction back after any of them. [`LockError::NoTransaction`]; [`LockError::TimedOut`] if earlier
    /// requests or transactions hold the lock beyond the client's timeout; [`LockError::Held`] on SQLite, and on
    /// PostgreSQL under REPEATABLE READ and SERIALIZABLE; [`LockError::Database`], such as a conflict under these, or
    /// a row that stayed locked for too long.
    ///
    /// # Cancel safety
    /// If the call is dropped, roll the transaction back.
    pub async fn lock_in(&self, conn: &mut DB::Connection, resource: &str) -> Result<i64, LockError> {
        check("resource", resource, LONGEST_RESOURCE)?;
        let failed = LockError::of::<DB>("find transaction");
        if !conn.is_in_transaction() || conn.has_lost_transaction(DB::DIALECT.family).await.map_err(failed)? {
            return Err(LockError::NoTransaction);
        }
        let limit = self.timeout.clamp(SHORTEST_LIMIT, LONGEST_LIMIT);
        let deadline = Instant::now() + limit;
        match timeout_at(deadline + GRACE, self.take_in(conn, resource, limit, deadline)).await {
            Ok(Ok(Some(token))) => Ok(token),
            Ok(Err(error)) if !error.is_retryable() || Instant::now() < deadline => Err(error),
            _ => Err(LockError::TimedOut { resource: resource.to_owned(), waited: self.timeout }),
        }
    }

    /// Draws a token and waits for earlier tickets. `None` after the deadline.
    async fn take_in(
        &self,
        conn: &mut DB::Connection,
        resource: &str,
        limit: Duration,
        deadline: Instant,
    ) -> Result<Option<i64>, LockError> {
        let shared = &self.shared;
        let drawn = match DB::DIALECT.family {
            Family::Postgres => self.draw_on_postgres(conn, resource, limit).await,
            // With one writer, no holder could release while this transaction waits.
            Family::Sqlite => {
                ticket::draw::<DB>(conn, &shared.sql.draw, resource, true).await.map(|token| (token, false))
            }
            Family::MySql => {
                let Some(token) = mysql::draw(shared, conn, resource, limit).await? else { return Ok(None) };
                // On another connection: the caller's would read an old snapshot, or fix a new one too early.
                let waiter = shared.waiters.open(resource, token);
                let waited = shared.wait(resource, token, &waiter, standing_without_ticket);
                return Ok(timeout_at(deadline, waited).await.ok().transpose()?.map(|_| token));
            }
        };
        let (token, can_wait) = drawn.map_err(LockError::of::<DB>("draw"))?;
        self.until_first(conn, resource, token, can_wait.then_some(deadline)).await
    }

    /// Returns the token, and whether the transaction can wait for holders.
    async fn draw_on_postgres(
        &self,
        conn: &mut DB::Connection,
        resource: &str,
        limit: Duration,
    ) -> Result<(i64, bool), sqlx::Error> {
        let named = self.shared.named;
        let rows =
            DB::query(conn, LIMIT_POSTGRES, vec![Value::millis(limit)], &[Kind::Text, Kind::Int], named);
        let mut before = rows.await?.pop().ok_or(sqlx::Error::RowNotFound)?;
        let token = ticket::draw::<DB>(conn, &self.shared.sql.draw, resource, named).await?;
        DB::execute(conn, RESTORE_POSTGRES, vec![Value::Text(before.take_text(0))], named).await?;
        Ok((token, before.int(1) == Some(1)))
    }

    /// Reads the queue in the caller's transaction: if no holder is in its snapshot, nobody has written under the lock
    /// since that was taken. A transaction without a deadline cannot wait.
    async fn until_first(
        &self,
        conn: &mut DB::Connection,
        resource: &str,
        token: i64,
        deadline: Option<Instant>,
    ) -> Result<Option<i64>, LockError> {
        let (shared, waiter) = (&self.shared, self.shared.waiters.open(resource, token));
        let values = |token| vec![Value::Exact(resource.to_owned()), Value::Int(token)];
        loop {
            waiter.read_begins();
            let highest =
                DB::query(conn, &shared.sql.read_queue, values(token), READ_QUEUE, shared.named).await;
            let highest = tickets(highest.map_err(LockError::of::<DB>("read queue"))?);
            let Standing::Behind(ahead) = standing_without_ticket(highest) else { return Ok(Some(token)) };
            match (deadline, ahead.left.is_zero()) {
                (None, false) => return Err(LockError::Held { resource: resource.to_owned() }),
                (None, true) => {
                    let evicted =
                        DB::execute(conn, &shared.sql.evict, values(ahead.token), shared.named).await;
                    evicted.map_err(LockError::of::<DB>("evict"))?;
                }
                // Outside the transaction, whose row lock would block all renewals of the ticket's client.
                (Some(_), true) => persist(|| shared.evict(resource, &ahead)).await?,
                (Some(deadline), false) => {
                    if timeout_at(deadline, shared.wait_behind(&ahead, &waiter)).await.is_err() {
                        return Ok(None);
                    }
                }
            }
        }
    }
}
