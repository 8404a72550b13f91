//! The database seam on the side of the user: pools, connections and transactions.

use std::{ops::DerefMut, sync::Arc, time::Duration};

use crate::{
    handler::{BoxFuture, TransactionalBatchCall},
    model::{
        client::AnyClient,
        record::{Cancel, DedupKey, NewRecord, Waiting},
        statement::Statement,
    },
    store::{
        Script, Store, StoreError, StoreSettings, Tables, TransactionalRun,
        location::{Elsewhere, Location},
    },
};

pub use crate::store::{BadName, ErrorClass, OpenError};

pub(crate) mod sealed {
    pub trait Sealed {}
}

/// A database that can hold an outbox: `sqlx::Postgres`, `sqlx::MySql`, `sqlx::Sqlite` or
/// [`Memory`](crate::memory::Memory). Sealed.
pub trait Database: sealed::Sealed + Send + Sync + Sized + 'static {
    /// The name of the database in messages.
    const NAME: &'static str;
    /// The pool that the builder takes.
    type Pool: Pool<Database = Self> + Clone + Send + Sync + 'static;
    /// The connection that [`schedule`](crate::Outbox::schedule) takes. `&mut` of a transaction of the pool
    /// coerces to it.
    type Connection: Send + 'static;
    /// A transaction of the pool.
    type Transaction: DerefMut<Target = Self::Connection> + Send;
    /// What the calls on the user's connection know of the outbox.
    #[doc(hidden)]
    type Producer: Send + Sync + 'static;

    /// Makes the producer's side of an outbox, once per outbox.
    #[doc(hidden)]
    fn producer(tables: &Tables) -> Self::Producer;

    /// Begins a transaction for [`transaction`](crate::Outbox::transaction).
    #[doc(hidden)]
    fn begin(pool: &Self::Pool) -> BoxFuture<'_, Result<Self::Transaction, StoreError>>;

    /// Commits the transaction.
    #[doc(hidden)]
    fn commit(tx: Self::Transaction) -> BoxFuture<'static, Result<(), StoreError>>;

    /// Like [`commit`](Self::commit), but fails if the transaction has been aborted or has ended since it began.
    #[doc(hidden)]
    fn commit_intact(tx: Self::Transaction) -> BoxFuture<'static, Result<(), StoreError>> {
        Self::commit(tx)
    }

    /// Rolls back without waiting for the server, and returns the connection to its pool if it is clean.
    #[doc(hidden)]
    fn roll_back(_: Self::Transaction) {}

    /// Whether the connection has an open transaction. It fails if the server has ended one that sqlx still counts. The answer
    /// costs at most a round trip.
    #[doc(hidden)]
    fn in_transaction(_: &mut Self::Connection) -> BoxFuture<'_, Result<bool, StoreError>> {
        Box::pin(async { Ok(true) })
    }

    /// Inserts records on the user's connection, in the given order.
    #[doc(hidden)]
    fn insert<'a>(
        conn: &'a mut Self::Connection,
        producer: &'a Self::Producer,
        records: &'a [NewRecord],
    ) -> BoxFuture<'a, Result<(), StoreError>>;

    /// Inserts a dedup key on the user's connection. Returns false if the key exists.
    #[doc(hidden)]
    fn insert_dedup_key<'a>(
        conn: &'a mut Self::Connection,
        producer: &'a Self::Producer,
        dedup_key: DedupKey<'a>,
    ) -> BoxFuture<'a, Result<bool, StoreError>>;

    /// Inserts a dedup key and, unless it exists, these records. `None` if that takes more than one statement.
    #[doc(hidden)]
    fn insert_deduplicated<'a>(
        _conn: &'a mut Self::Connection,
        _producer: &'a Self::Producer,
        _dedup_key: DedupKey<'a>,
        _records: &'a [NewRecord],
    ) -> Option<BoxFuture<'a, Result<bool, StoreError>>> {
        None
    }

    /// Takes the locks of the strict order level for these keys, which are sorted and distinct.
    #[doc(hidden)]
    fn lock_keys<'a>(
        conn: &'a mut Self::Connection,
        producer: &'a Self::Producer,
        keys: &'a [&'a str],
    ) -> BoxFuture<'a, Result<(), StoreError>>;

    /// Cancels records that are not due yet, on the user's connection. Returns their number.
    #[doc(hidden)]
    fn cancel<'a>(
        conn: &'a mut Self::Connection,
        producer: &'a Self::Producer,
        cancel: &'a Cancel,
    ) -> BoxFuture<'a, Result<u64, StoreError>>;

    /// Since when events of this key and type have been waiting that can be cancelled.
    #[doc(hidden)]
    fn waiting_since<'a>(
        conn: &'a mut Self::Connection,
        producer: &'a Self::Producer,
        of: (&'a str, &'a str),
    ) -> BoxFuture<'a, Result<Option<Waiting>, StoreError>>;

    /// The largest size of the pool, or `None` if it has none.
    #[doc(hidden)]
    fn pool_size(_: &Self::Pool) -> Option<u32> {
        None
    }

    /// Fails unless the pool hands out a connection within the limit.
    #[doc(hidden)]
    fn check_pool(pool: &Self::Pool, _limit: Duration) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async { Self::begin(pool).await.map(Self::roll_back) })
    }

    /// Whether the server may keep named statements of the pool's connections.
    #[doc(hidden)]
    fn names_statements(_: &Self::Pool) -> bool {
        true
    }

    /// Creates the store of the workers. Opens no connection.
    #[doc(hidden)]
    fn open(pool: &Self::Pool, settings: StoreSettings) -> Result<Arc<dyn Store>, OpenError>;

    /// Converts the call of a transactional handler to its form for this database.
    #[doc(hidden)]
    fn transactional(
        pool: &Self::Pool,
        settings: &StoreSettings,
        call: Arc<dyn TransactionalBatchCall<Self>>,
    ) -> Arc<dyn TransactionalRun>;
}

/// A database with SQL: all but [`Memory`](crate::memory::Memory).
pub trait SqlDatabase: Database {
    /// The statements that schedule one event.
    #[doc(hidden)]
    fn statements(
        producer: &Self::Producer,
        records: &[NewRecord],
        dedup_key: Option<DedupKey<'_>>,
        strict: bool,
    ) -> Result<Vec<Statement>, StoreError>;

    /// The writes of a producer through another client.
    #[doc(hidden)]
    fn writer<'a>(producer: &'a Self::Producer, client: &'a mut dyn AnyClient) -> Box<dyn Writer + 'a>;

    /// A script for these tables.
    #[doc(hidden)]
    fn script_of(tables: &Tables, wanted: Script) -> String;

    /// A pool that has not connected yet.
    #[doc(hidden)]
    fn pool_of(url: &str) -> Result<Self::Pool, OpenError>;
}

/// The writes of a producer in the user's transaction, whatever its client. [`Database`] describes each method.
#[doc(hidden)]
pub trait Writer: Send {
    /// Where the connection leads, unless it is to the workers' tables.
    fn locate<'a>(
        &'a mut self,
        _workers: &'a Location,
    ) -> BoxFuture<'a, Result<Option<Elsewhere>, StoreError>> {
        Box::pin(async { Ok(None) })
    }
    fn in_transaction(&mut self) -> BoxFuture<'_, Result<bool, StoreError>>;
    fn insert<'a>(&'a mut self, records: &'a [NewRecord]) -> BoxFuture<'a, Result<(), StoreError>>;
    fn insert_dedup_key<'a>(&'a mut self, dedup_key: DedupKey<'a>)
    -> BoxFuture<'a, Result<bool, StoreError>>;
    fn insert_deduplicated<'a>(
        &'a mut self,
        _dedup_key: DedupKey<'a>,
        _records: &'a [NewRecord],
    ) -> Option<BoxFuture<'a, Result<bool, StoreError>>> {
        None
    }
    fn lock_keys<'a>(&'a mut self, keys: &'a [&'a str]) -> BoxFuture<'a, Result<(), StoreError>>;
    fn cancel<'a>(&'a mut self, cancel: &'a Cancel) -> BoxFuture<'a, Result<u64, StoreError>>;

    fn waiting_since<'a>(
        &'a mut self,
        of: (&'a str, &'a str),
    ) -> BoxFuture<'a, Result<Option<Waiting>, StoreError>>;
}

/// A pool whose type names its database, so that `Outbox::builder(pool)` needs no annotation.
pub trait Pool: sealed::Sealed {
    /// The database of the pool.
    type Database: Database<Pool = Self>;
}

/// A connection whose type names its database, so that a transactional handler only names its connection.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a connection of an outbox database",
    note = "take a connection such as `&mut sqlx::PgConnection`, `&mut sqlx::MySqlConnection` or `&mut sqlx::SqliteConnection`",
    note = "with another client, write a plain handler and call `once_for` or `once_on` of keylane-adapters"
)]
pub trait HasDatabase: sealed::Sealed {
    /// The database of the connection.
    type Database: Database<Connection = Self>;
}
