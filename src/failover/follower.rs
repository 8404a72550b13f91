//! The task that moves a pool. The outbox reads the pool's options for each connection, so its workers move too.

use std::time::Duration;

use sqlx::{ConnectOptions, Pool, pool::PoolOptions};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::host::{Host, Replicated, choose, roles, within};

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
        tokio::spawn(async move { pool.close_event().do_until(self.run(&pool)).await });
    }

    async fn run(mut self, pool: &Pool<DB>) {
        loop {
            // A demotion and an error both call for a search, which reports the state of each host.
            drop(self.until_demoted().await);
            let primary = self.search().await;
            if primary.address == self.current.address {
                sleep(INTERVAL).await;
                continue;
            }
            pool.set_connect_options(primary.options.clone());
            self.moved_at.send_replace(Some(Instant::now()));
            tracing::warn!(target: "keylane", from = self.current.address, to = primary.address, "the primary has moved");
            self.current = primary;
        }
    }

    /// Uses a connection outside of the pool, so that an exhausted pool is not mistaken for an outage.
    async fn until_demoted(&self) -> Result<(), sqlx::Error> {
        let mut conn = within(self.timeout, self.current.options.connect()).await?;
        while within(self.timeout, DB::writer(&mut conn)).await?.is_some() {
            sleep(INTERVAL).await;
        }
        Ok(())
    }

    async fn search(&self) -> Host<DB> {
        let mut logged = String::new();
        loop {
            let problem = match choose(roles(&self.hosts, self.timeout).await) {
                Ok(primary) => return primary.clone(),
                Err(error) => error.to_string(),
            };
            if problem != logged {
                tracing::warn!(target: "keylane", problem, "waiting for a primary");
                logged = problem;
            }
            sleep(INTERVAL).await;
        }
    }
}
