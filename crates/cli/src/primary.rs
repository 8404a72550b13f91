//! Keeps a pool's options current: the address of the primary, and a password that changes.

use async_trait::async_trait;
use keylane::{
    failover::{FailoverError, Hosts, Options, Replicated},
    sqlx::{self, Pool},
};
use tokio::{sync::OnceCell, time::sleep};

use crate::settings::Password;

/// The method `password` of a driver's options.
pub(crate) type SetPassword<DB> = fn(Options<DB>, &str) -> Options<DB>;

#[async_trait]
pub(crate) trait Follow: Send + Sync {
    /// Finds the primary and follows it from then on.
    async fn follow(&self) -> Result<(), FailoverError>;
    /// Reads the password again, if it has a source.
    async fn renew_password(&self);
}

struct Primary<DB: Replicated> {
    hosts: Hosts<DB>,
    pool: Pool<DB>,
    password: Option<(Password, SetPassword<DB>)>,
    found: OnceCell<()>,
}

/// A pool that has not connected yet.
pub(crate) fn lazy<DB: Replicated>(
    hosts: Hosts<DB>,
    password: Option<Password>,
    set: SetPassword<DB>,
) -> (Pool<DB>, Option<Box<dyn Follow>>) {
    let (pool, password) =
        (Pool::connect_lazy_with(hosts.first().options.clone()), password.map(|source| (source, set)));
    (pool.clone(), Some(Box::new(Primary { hosts, pool, password, found: OnceCell::new() })))
}

impl<DB: Replicated> Primary<DB> {
    async fn find(&self) -> Result<(), FailoverError> {
        let Some((source, set)) = self.password.clone() else { return self.hosts.follow(&self.pool).await };
        let password = source.read().await.map_err(|problem| sqlx::Error::Configuration(problem.into()))?;
        self.hosts.clone().map_options(|options| set(options, &password)).follow(&self.pool).await?;
        let pool = self.pool.clone();
        tokio::spawn(async move {
            while pool.close_event().do_until(sleep(source.refresh)).await.is_ok() {
                renew(&pool, &source, set).await;
            }
        });
        Ok(())
    }
}

/// Workers read the pool's options for each new connection, and the task that follows the primary adopts them.
async fn renew<DB: Replicated>(pool: &Pool<DB>, source: &Password, set: SetPassword<DB>) {
    match source.read().await {
        Ok(password) => pool.set_connect_options(set((*pool.connect_options()).clone(), &password)),
        Err(problem) => {
            tracing::warn!(target: "keylane_relay", problem, "cannot refresh the password; keeping the last one")
        }
    }
}

#[async_trait]
impl<DB: Replicated> Follow for Primary<DB> {
    async fn follow(&self) -> Result<(), FailoverError> {
        self.found.get_or_try_init(|| self.find()).await.copied()
    }

    async fn renew_password(&self) {
        if let Some((source, set)) = &self.password {
            renew(&self.pool, source, *set).await;
        }
    }
}

impl<DB: Replicated> Drop for Primary<DB> {
    /// Ends the tasks that keep the options current. The pool counts as closed without being awaited.
    fn drop(&mut self) {
        drop(self.pool.close());
    }
}
