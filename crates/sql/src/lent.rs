//! A connection of the user's pool for one call.

use std::{sync::Arc, time::Duration};

use sqlx::{Connection, Pool, SqlSafeStr, pool::PoolConnection};
use sqlx_core::transaction::TransactionManager;

use crate::{acquire::Acquire, database::SqlDatabase, dialect::Family, readiness::Readiness, value::Kind};

/// How long a server may take to finish an abandoned statement. It exceeds InnoDB's default lock timeout.
const LONGEST_WAIT_SECONDS: u32 = 60;
/// How long a rollback waits for the reply to an abandoned statement, before it is queued behind it.
const PENDING_REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that is lent from a pool, with or without a transaction.
///
/// [`commit`](Self::commit) and [`roll_back`](Self::roll_back) return it. If it is dropped instead, the connection is
/// closed, because a call that was cut off may have left a transaction open. It keeps its slot in the pool until the statement
/// in flight has ended, for at most a minute. A call that is dropped while it connects finishes its handshake in the
/// background, for at most 5 s.
pub struct Lent<DB: SqlDatabase> {
    conn: Option<PoolConnection<DB>>,
    /// Whether all statements on the connection are one transaction.
    is_transaction: bool,
    /// `None` if a drop closes the socket at once.
    pool: Option<Pool<DB>>,
    /// Set while a read of a rollback may have ended within a packet, after which nothing can be parsed.
    cut_read: Option<Arc<Readiness>>,
}

impl<DB: SqlDatabase> Lent<DB> {
    /// A connection for statements. `named` says whether they have names on the server. A statement without a name is
    /// prepared and run by two messages, which a pooler keeps on one connection of the server within a transaction
    /// only.
    ///
    /// # Errors
    /// The database's.
    pub async fn from(pool: &Pool<DB>, named: bool) -> Result<Self, sqlx::Error> {
        let mut lent = Self {
            conn: Some(Acquire::new(pool).await?),
            is_transaction: !named,
            cut_read: None,
            pool: Some(pool.clone()),
        };
        if lent.is_transaction {
            DB::TransactionManager::begin(lent.conn(), None).await?;
        }
        Ok(lent)
    }

    /// Opens a transaction by this statement.
    ///
    /// # Errors
    /// The database's.
    pub async fn begin(pool: &Pool<DB>, statement: &'static str) -> Result<Self, sqlx::Error> {
        let mut lent = Self {
            conn: Some(Acquire::new(pool).await?),
            is_transaction: true,
            cut_read: None,
            pool: Some(pool.clone()),
        };
        DB::TransactionManager::begin(lent.conn(), Some(statement.into_sql_str())).await?;
        Ok(lent)
    }

    /// The connection.
    #[expect(clippy::expect_used, reason = "the connection is there until the guard is taken or dropped")]
    pub fn conn(&mut self) -> &mut DB::Connection {
        self.conn.as_mut().expect("lent connection")
    }

    /// How many transactions are open, one within another, as far as sqlx knows.
    pub fn depth(&mut self) -> usize {
        DB::TransactionManager::get_transaction_depth(self.conn())
    }

    /// Commits the transaction, if there is one, and returns the connection to the pool.
    ///
    /// # Errors
    /// The database's. The transaction may have been committed or not.
    pub async fn commit(mut self) -> Result<(), sqlx::Error> {
        if self.is_transaction {
            DB::TransactionManager::commit(self.conn()).await?;
        } else if DB::DIALECT.family == Family::MySql {
            // The session is the user's, and may have autocommit off.
            match DB::script(self.conn(), "COMMIT AND NO CHAIN NO RELEASE").await {
                // OceanBase lacks the syntax.
                Err(sqlx::Error::Database(error)) if DB::code_of(&*error) == "1064" => {
                    DB::script(self.conn(), "COMMIT").await?
                }
                committed => committed?,
            }
        }
        drop(self.conn.take());
        Ok(())
    }

    /// Rolls back. The connection returns to the pool if it is certainly clean, and its server accepts writes.
    pub async fn roll_back(mut self) {
        if self.depth() == usize::from(self.is_transaction) && matches!(self.reset().await, Ok(true)) {
            drop(self.conn.take());
        }
    }

    /// Rolls back all open transactions, in which a query may have been dropped.
    ///
    /// # Errors
    /// The connection is unusable, and closing it rolls back.
    #[doc(hidden)]
    pub async fn roll_back_abandoned(&mut self) -> Result<(), sqlx::Error> {
        if DB::DIALECT.family == Family::MySql && self.cut_read.is_none() {
            let readiness = Arc::clone(self.cut_read.insert(Arc::default()));
            if let Ok(flushed) =
                tokio::time::timeout(PENDING_REPLY_TIMEOUT, readiness.flush(self.conn())).await
            {
                self.cut_read = None;
                flushed?;
                // sqlx does not skip the metadata of a statement that it was preparing, and would take it for a result set
                // that never ends. A ping reads only one packet, so it fails at once.
                self.conn().ping().await?;
            }
        }
        // A queued rollback is sent before anything is read, so the server releases its locks even if its replies can no
        // longer be parsed.
        for _ in 0..self.depth().max(1) {
            DB::TransactionManager::start_rollback(self.conn());
        }
        let Some(readiness) = self.cut_read.clone() else { return self.conn().flush().await };
        // Once the server writes, it will notice that the connection is closed.
        readiness.send_and_wait(self.conn()).await;
        self.disconnect_on_drop();
        Err(sqlx::Error::Protocol("the reply to an abandoned statement was cut off".to_owned()))
    }

    /// After a failed rollback, whether the server did respond, and only its reply could not be parsed.
    #[doc(hidden)]
    pub fn is_reply_cut(&self) -> bool {
        self.cut_read.is_some()
    }

    /// Makes a drop close the socket at once. Use it if the server then ends the session even during a statement.
    pub fn disconnect_on_drop(&mut self) {
        self.pool = None;
    }

    /// Returns whether the session accepts writes: a demoted primary keeps its connections open.
    async fn reset(&mut self) -> Result<bool, sqlx::Error> {
        DB::TransactionManager::rollback(self.conn()).await?;
        match DB::DIALECT.family {
            Family::Sqlite => Ok(true),
            // A script is one message, so it works behind any pooler. This one fails in a read-only session.
            Family::Postgres => {
                let probe = "SELECT 1; SET LOCAL transaction_read_only = off";
                DB::script(self.conn(), probe).await.map(|()| true)
            }
            Family::MySql => {
                if !self.is_transaction {
                    // The session may have autocommit off.
                    DB::script(self.conn(), "ROLLBACK AND NO CHAIN NO RELEASE").await?;
                }
                let probe = "SHOW VARIABLES WHERE value <> 'OFF' AND variable_name IN \
                             ('read_only', 'innodb_read_only', 'tx_read_only', 'transaction_read_only')";
                Ok(DB::query(self.conn(), probe, Vec::new(), &[Kind::Text], true).await?.is_empty())
            }
        }
    }
}

/// Returns once no response is expected any more: the pool is closed, has moved to another server, or has waited too long.
async fn given_up<DB: SqlDatabase>(pool: Pool<DB>) {
    let options = pool.connect_options();
    for _ in 0..LONGEST_WAIT_SECONDS {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if pool.is_closed() || !Arc::ptr_eq(&options, &pool.connect_options()) {
            return;
        }
    }
}

impl<DB: SqlDatabase> Drop for Lent<DB> {
    fn drop(&mut self) {
        let Some(conn) = self.conn.take() else { return };
        let Some((pool, runtime)) = self.pool.take().zip(tokio::runtime::Handle::try_current().ok()) else {
            return drop(conn.detach());
        };
        let mut lent =
            Self { conn: Some(conn), is_transaction: false, cut_read: self.cut_read.take(), pool: None };
        runtime.spawn(async move {
            let finish = async {
                lent.roll_back_abandoned().await?;
                lent.conn().ping().await
            };
            tokio::select! {
                _ = finish => {}
                () = given_up(pool) => {}
            }
        });
    }
}
