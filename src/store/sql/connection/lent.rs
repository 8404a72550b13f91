//! Connections of the user's pool, which return to it only if they are clean.

use std::ops::{Deref, DerefMut};

use sqlx::pool::PoolConnection;

/// A connection lent by the pool of the user. Dropping it takes it out of the pool and closes it, because a
/// call that was cut off may have left anything open on it.
pub(crate) struct Lent<DB: sqlx::Database>(Option<PoolConnection<DB>>);

impl<DB: sqlx::Database> Lent<DB> {
    pub(crate) fn new(conn: PoolConnection<DB>) -> Self {
        Self(Some(conn))
    }

    pub(crate) async fn close(mut self) {
        if let Some(conn) = self.0.take() {
            drop(conn.close().await);
        }
    }

    /// Returns the connection to the pool: the work is done and the connection is clean.
    pub(crate) fn keep(mut self) {
        drop(self.0.take());
    }
}

impl<DB: sqlx::Database> Drop for Lent<DB> {
    fn drop(&mut self) {
        drop(self.0.take().map(PoolConnection::detach));
    }
}

#[expect(clippy::expect_used, reason = "the connection is there until `keep` takes the guard by value")]
impl<DB: sqlx::Database> Deref for Lent<DB> {
    type Target = DB::Connection;

    fn deref(&self) -> &DB::Connection {
        self.0.as_ref().expect("lent connection")
    }
}

#[expect(clippy::expect_used, reason = "as above")]
impl<DB: sqlx::Database> DerefMut for Lent<DB> {
    fn deref_mut(&mut self) -> &mut DB::Connection {
        self.0.as_mut().expect("lent connection")
    }
}

/// A transaction of [`Outbox::transaction`](crate::Outbox::transaction). Dropping it closes its connection,
/// which ends the transaction.
pub struct OpenTransaction<DB: sqlx::Database>(Lent<DB>);

impl<DB: sqlx::Database> OpenTransaction<DB> {
    /// Takes a connection that has a transaction open.
    pub(crate) fn on(lent: Lent<DB>) -> Self {
        Self(lent)
    }

    /// Returns the connection after the commit.
    pub(crate) fn keep(self) {
        self.0.keep();
    }
}

impl<DB: sqlx::Database> Deref for OpenTransaction<DB> {
    type Target = DB::Connection;

    fn deref(&self) -> &DB::Connection {
        &self.0
    }
}

impl<DB: sqlx::Database> DerefMut for OpenTransaction<DB> {
    fn deref_mut(&mut self) -> &mut DB::Connection {
        &mut self.0
    }
}
