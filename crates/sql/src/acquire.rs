//! Takes a connection from a pool without abandoning a handshake.
//!
//! sqlx connects within the future that asks for a connection, so dropping that closes the socket. MariaDB and MySQL
//! count such handshakes, and block the host after `max_connect_errors` of them.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use sqlx::{Database, Pool, pool::PoolConnection};
use tokio::time::Instant;

use crate::database::Answer;

/// How long after its last progress a dropped attempt keeps its slot in the pool.
const GRACE: Duration = Duration::from_secs(5);

/// Like [`Pool::acquire`]. If it is dropped while it waits for a slot, it leaves the queue. If it has a slot already,
/// it finishes in a task, and the pool keeps the connection.
pub(crate) struct Acquire<DB: Database> {
    pool: Pool<DB>,
    /// `None` once it has finished.
    attempt: Option<Answer<'static, PoolConnection<DB>>>,
    progress: Arc<Progress>,
}

/// The waker of an attempt. Nothing wakes an attempt before it has a slot, whereas its task is woken for any reason.
#[derive(Default)]
struct Progress(Mutex<State>);

#[derive(Default)]
struct State {
    task: Option<Waker>,
    /// `None` while the attempt is in the pool's queue.
    advanced_at: Option<Instant>,
}

impl Progress {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for Progress {
    fn wake(self: Arc<Self>) {
        let mut state = self.state();
        state.advanced_at = Some(Instant::now());
        let task = state.task.clone();
        drop(state);
        if let Some(task) = task {
            task.wake();
        }
    }
}

impl<DB: Database> Acquire<DB> {
    pub(crate) fn new(pool: &Pool<DB>) -> Self {
        Self { pool: pool.clone(), attempt: Some(Box::pin(pool.acquire())), progress: Arc::default() }
    }
}

impl<DB: Database> Future for Acquire<DB> {
    type Output = Result<PoolConnection<DB>, sqlx::Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { pool, attempt, progress } = self.get_mut();
        let Some(pending) = attempt else { return Poll::Pending };
        let is_first = progress.state().task.replace(context.waker().clone()).is_none();
        let before = (pool.size(), pool.num_idle());
        let polled = pending.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(progress))));
        if polled.is_ready() {
            *attempt = None;
        } else if is_first && before != (pool.size(), pool.num_idle()) {
            // A free slot is taken without a wake-up.
            progress.state().advanced_at = Some(Instant::now());
        }
        polled
    }
}

impl<DB: Database> Drop for Acquire<DB> {
    fn drop(&mut self) {
        let Some(attempt) = self.attempt.take() else { return };
        let left = self.progress.state().advanced_at.and_then(|at| GRACE.checked_sub(at.elapsed()));
        if let Some(left) = left
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move { drop(tokio::time::timeout(left, attempt).await) });
        }
    }
}
