//! Where a statement runs: on the application's pool, or on a spare connection if that pool has none to give.
//!
//! The tasks that exhaust a pool may all be waiting for a lock, so a lock that waited for the pool could deadlock.

use std::{
    convert::Infallible,
    future::pending,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

use keylane_sql::{Family, Lent, SqlDatabase};
use sqlx::Pool;
use tokio::{sync::Semaphore, task::AbortHandle, time::sleep};

use crate::outage_log::OutageLog;

/// How long the preferred source is tried alone.
const HEAD_START: Duration = Duration::from_millis(250);
/// A second writer can fail the application's transactions on SQLite, so the pool gets more time there.
const SQLITE_HEAD_START: Duration = Duration::from_secs(1);
/// sqlx pauses for up to a fifth of this between attempts to connect.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Pool,
    Spare,
}

pub(crate) struct Connections<DB: SqlDatabase> {
    pool: Pool<DB>,
    named: bool,
    spares: u32,
    /// No more calls wait in a pool than it has slots. In a longer queue, a call would reach the pool's timeout just as
    /// its turn came, and so would each one after it, in the middle of a handshake.
    pool_turns: Semaphore,
    spare_turns: Semaphore,
    head_start: Duration,
    /// The wait for a connection that is worth a line in the log.
    overdue_after: Duration,
    log: Arc<OutageLog>,
    /// A statement that fails if a connection does not see the tables.
    probe: String,
    /// The options that the spare pool was last given.
    options: Mutex<Arc<<DB::Connection as sqlx::Connection>::Options>>,
    /// Created on first use, with the task that closes it when the application's pool closes.
    spare: OnceLock<(Pool<DB>, AbortHandle)>,
}

impl<DB: SqlDatabase> Connections<DB> {
    const IS_SQLITE: bool = matches!(DB::DIALECT.family, Family::Sqlite);

    pub(crate) fn new(
        pool: &Pool<DB>,
        spares: u32,
        lease: Duration,
        probe: &str,
        log: &Arc<OutageLog>,
    ) -> Self {
        let size = pool.options().get_max_connections();
        let spares = spares.min(size);
        Self {
            pool: pool.clone(),
            named: DB::may_name(pool),
            spares,
            pool_turns: Semaphore::new((size as usize).min(Semaphore::MAX_PERMITS)),
            spare_turns: Semaphore::new(spares as usize),
            head_start: if Self::IS_SQLITE { SQLITE_HEAD_START } else { HEAD_START }.min(lease / 6),
            overdue_after: ACQUIRE_TIMEOUT.min(lease / 2),
            log: Arc::clone(log),
            probe: probe.to_owned(),
            options: Mutex::new(pool.connect_options()),
            spare: OnceLock::new(),
        }
    }

    /// The first connection that either source yields. Without a preference, the pool comes first unless it is
    /// exhausted.
    pub(crate) async fn acquire(&self, preferred: Option<Source>) -> Result<(Lent<DB>, Source), sqlx::Error> {
        let pool = &self.pool;
        let is_exhausted = pool.num_idle() == 0 && pool.size() >= pool.options().get_max_connections();
        let prefers_spare = preferred.map_or(is_exhausted, |source| source == Source::Spare);
        let spare_first = prefers_spare && !Self::IS_SQLITE && !pool.is_closed();
        // If the slower source is connecting, `Lent` lets it finish.
        tokio::select! {
            biased;
            lent = self.delayed(spare_first, Box::pin(self.lend(pool, &self.pool_turns))) => Ok((lent?, Source::Pool)),
            lent = self.delayed(!spare_first, Box::pin(self.spare())) => Ok((lent, Source::Spare)),
            never = self.warn_when_overdue() => match never {},
        }
    }

    async fn lend(&self, pool: &Pool<DB>, turns: &Semaphore) -> Result<Lent<DB>, sqlx::Error> {
        let _turn = turns.acquire().await;
        Lent::from(pool, self.named).await
    }

    /// sqlx retries a refused connection silently, for longer than most requests wait.
    async fn warn_when_overdue(&self) -> Infallible {
        sleep(self.overdue_after).await;
        self.log.warn(format!(
            "no connection within {:?}: the server is down, unreachable or overloaded",
            self.overdue_after
        ));
        pending().await
    }

    async fn delayed<F: Future>(&self, is_second: bool, work: F) -> F::Output {
        if is_second {
            sleep(self.head_start).await;
        }
        work.await
    }

    /// Never fails: a server that allows no further session still serves the pool, which reports any other error.
    async fn spare(&self) -> Lent<DB> {
        loop {
            match self.try_spare().await {
                Ok(lent) => return lent,
                Err(_) => sleep(HEAD_START).await,
            }
        }
    }

    async fn try_spare(&self) -> Result<Lent<DB>, sqlx::Error> {
        let (spare, _) = self.spare.get_or_init(|| self.open());
        self.follow(spare);
        let mut lent = self.lend(spare, &self.spare_turns).await?;
        if Self::IS_SQLITE {
            // A database in private memory is empty for any other connection.
            DB::script(lent.conn(), &self.probe).await?;
        }
        Ok(lent)
    }

    /// The options change with a new primary or a new password.
    fn follow(&self, spare: &Pool<DB>) {
        let mut known = self.options.lock().unwrap_or_else(PoisonError::into_inner);
        let current = self.pool.connect_options();
        if !Arc::ptr_eq(&known, &current) {
            spare.set_connect_options((*current).clone());
            *known = current;
        }
    }

    fn open(&self) -> (Pool<DB>, AbortHandle) {
        // The hooks are inherited, because they may select the role or the schema.
        let options = self.pool.options().clone();
        let spare = options
            .max_connections(self.spares)
            .min_connections(0)
            .test_before_acquire(true)
            .acquire_timeout(ACQUIRE_TIMEOUT)
            .idle_timeout(IDLE_TIMEOUT)
            .connect_lazy_with((*self.pool.connect_options()).clone());
        let (closed, closing) = (self.pool.close_event(), spare.clone());
        let closer = tokio::spawn(async move {
            closed.await;
            closing.close().await;
        });
        (spare, closer.abort_handle())
    }
}

impl<DB: SqlDatabase> Drop for Connections<DB> {
    fn drop(&mut self) {
        if let Some((_, closer)) = self.spare.get() {
            closer.abort();
        }
    }
}
