//! What the user's code does with its database, besides calling the library.

use std::{ops::DerefMut, sync::Arc};

use keylane::{
    HandlerError,
    database::Database,
    handler::BoxFuture,
    memory::{Memory, MemoryConnection, MemoryPool, MemorySavepoint},
};

use crate::{client::Client, node::Process, stray::Misuse};

pub(crate) trait Backend: Database {
    type Savepoint<'a>: DerefMut<Target = Self::Connection> + Send;

    /// A pool whose calls meet the faults of this client.
    fn pool(client: Arc<Client>) -> Self::Pool;

    fn savepoint(conn: &mut Self::Connection) -> BoxFuture<'_, Option<Self::Savepoint<'_>>>;

    /// Returns whether the savepoint was released.
    fn release(savepoint: Self::Savepoint<'_>) -> BoxFuture<'_, bool>;

    fn push_effect<'a>(
        conn: &'a mut Self::Connection,
        process: &'a Process,
        effect: &'a str,
    ) -> BoxFuture<'a, Result<(), HandlerError>>;

    fn stray<'a>(
        conn: &'a mut Self::Connection,
        pool: &'a Self::Pool,
        misuse: Misuse<'a>,
    ) -> BoxFuture<'a, Result<(), HandlerError>>;
}

impl Backend for Memory {
    type Savepoint<'a> = MemorySavepoint<'a>;

    fn pool(client: Arc<Client>) -> MemoryPool {
        client.world.pool.clone().under(client)
    }

    fn savepoint(conn: &mut MemoryConnection) -> BoxFuture<'_, Option<MemorySavepoint<'_>>> {
        Box::pin(async { conn.begin().await.ok() })
    }

    fn release(savepoint: Self::Savepoint<'_>) -> BoxFuture<'_, bool> {
        Box::pin(async { savepoint.commit().await.is_ok() })
    }

    fn push_effect<'a>(
        conn: &'a mut MemoryConnection,
        _: &'a Process,
        effect: &'a str,
    ) -> BoxFuture<'a, Result<(), HandlerError>> {
        conn.push_effect(effect);
        Box::pin(async { Ok(()) })
    }

    fn stray<'a>(
        conn: &'a mut MemoryConnection,
        pool: &'a MemoryPool,
        misuse: Misuse<'a>,
    ) -> BoxFuture<'a, Result<(), HandlerError>> {
        Box::pin(misuse.in_memory(pool, conn))
    }
}

/// Writes an effect after a savepoint that is released, and once more after one that is rolled back to:
/// within the first or after it.
pub(crate) async fn push_within<DB: Backend>(
    conn: &mut DB::Connection,
    process: &Process,
    effect: &str,
    attempt: u32,
) -> Result<(), HandlerError> {
    let failed = || HandlerError::new("a savepoint has failed");
    let mut released = DB::savepoint(conn).await.ok_or_else(failed)?;
    DB::push_effect(&mut released, process, effect).await?;
    if attempt.is_multiple_of(2) {
        let mut within = DB::savepoint(&mut released).await.ok_or_else(failed)?;
        DB::push_effect(&mut within, process, effect).await?;
    }
    DB::release(released).await.then_some(()).ok_or_else(failed)?;
    let mut undone = DB::savepoint(conn).await.ok_or_else(failed)?;
    DB::push_effect(&mut undone, process, effect).await
}
