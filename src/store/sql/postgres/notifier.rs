//! Notifications of PostgreSQL. Their text lists partitions, as in `3,17`. Any other text, such as that of an earlier
//! version, stands for all of them.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use sqlx::{
    Acquire, PgConnection, PgPool, Postgres,
    postgres::{PgListener, PgPoolOptions},
};
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};
use uuid::Uuid;

use super::sessions;
use crate::{
    partition::{Partition, PartitionSet},
    store::{
        ErrorClass, Listener, Notifier, StoreError, StoreSettings,
        sql::{
            connection::call::{store_error, within},
            driver::{DriverResult, Lasting, Outlet},
        },
    },
};

/// The start of a text that a listener sends to itself. It announces no commit.
const PROBE: &str = "probe ";
const NOTHING_ARRIVES: &str = "notifications do not arrive, as behind a pooler in transaction mode: give \
                               the workers a direct address, or set database.notifications to false";

/// The notifier of one set of tables.
#[derive(Clone)]
pub(super) struct PgNotifier {
    channel: String,
    timeout: Duration,
    outlet: Arc<dyn Outlet>,
    pool: PgPool,
    /// The session of a lock. Without one, each listener opens its own.
    session: Option<Session>,
}

/// A connection that can listen.
#[derive(Clone)]
struct Session {
    listener: Arc<Mutex<PgListener>>,
    /// Makes the listener give way to a statement.
    wanted: Arc<Notify>,
    pool: PgPool,
}

impl PgNotifier {
    pub(super) fn new(pool: &PgPool, settings: &StoreSettings, outlet: Arc<dyn Outlet>) -> Self {
        Self {
            channel: settings.tables.channel(),
            timeout: settings.call_timeout,
            outlet,
            pool: pool.clone(),
            session: None,
        }
    }

    pub(super) async fn with_session(self) -> Result<Box<dyn Lasting<Postgres>>, sqlx::Error> {
        Ok(Box::new(LockSession { session: self.open().await?, notifier: self, borrowed: None }))
    }

    async fn open(&self) -> Result<Session, sqlx::Error> {
        let options = PgPoolOptions::new().max_connections(1).acquire_timeout(self.timeout);
        let pool = options.connect_lazy_with(sessions::options(&self.pool));
        let mut listener = PgListener::connect_with(&pool).await?;
        listener.ignore_pool_close_event(true);
        listener.eager_reconnect(false);
        // A closed pool keeps the listener from reconnecting: the new session would lack the lock.
        drop(pool.close());
        Ok(Session { listener: Arc::new(Mutex::new(listener)), wanted: Arc::default(), pool })
    }

    /// Sends as text, which any pooler passes on. `NOTIFY` needs no plan and no privilege, unlike `pg_notify`. Neither the
    /// channel nor the text comes from a user.
    async fn send(&self, text: &str) -> Result<(), StoreError> {
        let notify = self.outlet.send(format!("NOTIFY {}, '{text}'", self.channel));
        within::<Postgres, _>("notify", self.timeout, notify).await
    }
}

#[async_trait]
impl Notifier for PgNotifier {
    async fn notify(&self, written: PartitionSet) -> Result<(), StoreError> {
        self.send(&Vec::from_iter(written.iter().map(|partition| partition.number().to_string())).join(","))
            .await
    }

    async fn listen(&self) -> Result<Box<dyn Listener>, StoreError> {
        let session = within::<Postgres, _>("listen", self.timeout, async {
            let session = match &self.session {
                Some(session) => session.clone(),
                None => self.open().await?,
            };
            session.listener.lock().await.listen(&self.channel).await?;
            Ok(session)
        })
        .await?;
        // A pooler in transaction mode accepts the LISTEN, but no notification arrives.
        let probe = format!("{PROBE}{}", Uuid::now_v7());
        self.send(&probe).await?;
        let arrival = async {
            while session.next_text().await? != probe {}
            Ok(())
        };
        let lost = |_| Err(StoreError::new("listen", ErrorClass::Setup, NOTHING_ARRIVES));
        tokio::time::timeout(self.timeout, arrival).await.unwrap_or_else(lost)?;
        Ok(Box::new(session))
    }

    async fn close_idle(&self, unused_for: Duration) {
        // The connection is dropped either way.
        let _ = tokio::time::timeout(self.timeout, self.outlet.close_unused(unused_for)).await;
    }
}

impl Session {
    async fn next_text(&self) -> Result<String, StoreError> {
        let received = loop {
            let mut listener = self.listener.lock().await;
            tokio::select! {
                biased;
                () = self.wanted.notified() => {}
                received = listener.try_recv() => break received,
            }
        };
        match received {
            Ok(Some(notification)) => Ok(notification.payload().to_owned()),
            Ok(None) => Err(StoreError::new("listen", ErrorClass::Reconnect, "the connection was lost")),
            Err(error) => Err(store_error::<Postgres>("listen", error)),
        }
    }
}

#[async_trait]
impl Listener for Session {
    async fn recv(&mut self) -> Result<PartitionSet, StoreError> {
        loop {
            let text = self.next_text().await?;
            if !text.starts_with(PROBE) {
                let named = text.split(',').map(|number| Partition::new(number.parse().ok()?));
                return Ok(named.collect::<Option<_>>().unwrap_or(PartitionSet::ALL));
            }
        }
    }
}

struct LockSession {
    session: Session,
    notifier: PgNotifier,
    borrowed: Option<OwnedMutexGuard<PgListener>>,
}

impl Lasting<Postgres> for LockSession {
    fn borrow(&mut self) -> DriverResult<'_, &mut PgConnection> {
        Box::pin(async {
            self.borrowed = None;
            // The mutex is fair, so joining its queue before the listener gives way makes this the next holder.
            let locking = tokio::task::unconstrained(Arc::clone(&self.session.listener).lock_owned());
            let (listener, ()) = futures::join!(locking, async { self.session.wanted.notify_one() });
            (&mut **self.borrowed.insert(listener)).acquire().await
        })
    }

    fn release(&mut self) {
        self.borrowed = None;
    }

    fn notifier(&self) -> Option<Arc<dyn Notifier>> {
        Some(Arc::new(PgNotifier { session: Some(self.session.clone()), ..self.notifier.clone() }))
    }

    fn close(self: Box<Self>) -> DriverResult<'static, ()> {
        let pool = self.session.pool.clone();
        drop(self);
        Box::pin(async move {
            pool.close().await;
            Ok(())
        })
    }
}
