//! The task that moves a pool. The outbox reads the pool's options for each connection, so its workers move too.

use std::{sync::Arc, time::Duration};

use sqlx::{ConnectOptions, Pool, pool::PoolOptions};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::host::{Host, Options, Replicated, choose, roles, within};

/// The time between two checks of the primary, and between two searches for a new one.
const INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Follower<DB: Replicated> {
    hosts: Vec<Host<DB>>,
    current: Host<DB>,
    timeout: Duration,
    moved_at: watch::Sender<Option<Instant>>,
}

impl<DB: Replicated> Follower<DB> {
    pub(super) fn new(hosts: Vec<Host<DB>>, current: Host<DB>, timeout: Duration) -> Self {
        Self { hosts, current, timeout, moved_at: watch::Sender::new(None) }
    }

    /// Replaces the pool's ping, which a demoted primary passes and a frozen one never answers.
    pub(super) fn guard(&self, options: PoolOptions<DB>) -> PoolOptions<DB> {
        let (moved_at, timeout, tests) =
            (self.moved_at.subscribe(), self.timeout, options.get_test_before_acquire());
        options.test_before_acquire(false).before_acquire(move |conn, meta| {
            let is_current = moved_at.borrow().is_none_or(|moved_at| meta.age < moved_at.elapsed());
            Box::pin(async move {
                Ok(is_current && (!tests || within(timeout, DB::writer(conn)).await?.is_some()))
            })
        })
    }

    pub(super) fn spawn(self, pool: Pool<DB>) {
        let known = pool.connect_options();
        tokio::spawn(async move { self.run(&pool, known).await });
    }

    /// Runs until the pool is closed, which interrupts only pauses: servers count abandoned handshakes. `known` are the
    /// pool's options as this task last saw them.
    async fn run(mut self, pool: &Pool<DB>, mut known: Arc<Options<DB>>) {
        while !pool.is_closed() {
            // A demotion and an error both call for a search, which reports the state of each host.
            drop(self.until_demoted(pool).await);
            let Some(primary) = self.search(pool, &mut known).await else { return };
            if primary.address == self.current.address {
                drop(pause(pool).await);
                continue;
            }
            pool.set_connect_options(primary.renewed_options());
            known = pool.connect_options();
            self.moved_at.send_replace(Some(Instant::now()));
            tracing::warn!(target: "keylane", from = self.current.address, to = primary.address, "the primary has moved");
            self.current = primary;
        }
    }

    /// Applies options that the application has set, such as a new password, to all hosts. Until then each host keeps
    /// its own, because a password file can differ by host. Returns whether there were any.
    fn adopt(&mut self, pool: &Pool<DB>, known: &mut Arc<Options<DB>>) -> bool {
        let options = pool.connect_options();
        if Arc::ptr_eq(&options, known) {
            return false;
        }
        for host in self.hosts.iter_mut().chain([&mut self.current]) {
            host.set_options(DB::redirect(&options, &host.options));
        }
        *known = options;
        true
    }

    /// Uses a connection outside of the pool, so that an exhausted pool is not mistaken for an outage.
    async fn until_demoted(&self, pool: &Pool<DB>) -> Result<(), sqlx::Error> {
        let mut conn = within(self.timeout, self.current.renewed_options().connect()).await?;
        while within(self.timeout, DB::writer(&mut conn)).await?.is_some() {
            pause(pool).await?;
        }
        Ok(())
    }

    /// `None` if the pool is closed first.
    async fn search(&mut self, pool: &Pool<DB>, known: &mut Arc<Options<DB>>) -> Option<Host<DB>> {
        let mut logged = String::new();
        while !pool.is_closed() {
            self.adopt(pool, known);
            let found = choose(roles(&self.hosts, self.timeout).await).cloned();
            let problem = match found {
                // A move must not undo a change that was made during the search.
                Ok(mut primary) => {
                    if self.adopt(pool, known) {
                        primary.set_options(DB::redirect(known, &primary.options));
                    }
                    return Some(primary);
                }
                Err(error) => error.to_string(),
            };
            if problem != logged {
                tracing::warn!(target: "keylane", problem, "waiting for a primary");
                logged = problem;
            }
            drop(pause(pool).await);
        }
        None
    }
}

/// Fails as soon as the pool is closed.
async fn pause<DB: Replicated>(pool: &Pool<DB>) -> Result<(), sqlx::Error> {
    pool.close_event().do_until(sleep(INTERVAL)).await
}
