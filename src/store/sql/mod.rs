//! The store over sqlx: PostgreSQL, MySQL and MariaDB, SQLite.
//!
//! A database is one [`Driver`](driver::Driver). Each statement is a file in `statements/`, with tokens for
//! the differences between databases ([`dialect`]) and for the values of each call ([`statements`]).

use std::{future::Future, sync::Arc, time::Duration};

use async_trait::async_trait;

use self::{
    connection::{call::within, link::Link, patience::Patience, places::Places, proof::Proof},
    driver::{Driver, Role, Session},
    letters::Letters,
    ranges::AtOnce,
    reused_ids::Sentinel,
    statements::Statements,
};
use super::{HomeServer, Notifier, Store, StoreError, StoreSettings};
use crate::rules::fetch::horizon::Server;

mod admin;
mod api_roles;
mod cancel;
mod claims;
mod cluster;
mod completion;
mod concurrent_build;
pub(crate) mod connection;
mod decode;
mod delayed;
pub(crate) mod dialect;
pub(crate) mod driver;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod engine;
mod epoch;
mod failing;
#[cfg(any(feature = "mysql", feature = "sqlite"))]
mod fetches;
mod foreign;
pub(crate) mod glue;
mod grants;
mod held_scan;
mod ignored;
mod index_build;
mod insert;
mod interrupted;
mod key_indexes;
mod keys;
mod letters;
mod location;
mod lock_file;
mod lock_order;
mod lookahead;
mod marks;
#[cfg(feature = "mysql")]
mod mysql;
mod partitions;
mod pending_index;
#[cfg(feature = "postgres")]
mod postgres;
mod probes;
mod producer;
mod ranges;
mod rates;
mod records;
mod release;
mod reused_ids;
mod routines;
mod row_locks;
mod rows;
mod schema;
mod script;
mod session_lock;
mod settle;
mod shrinking;
mod snapshots;
mod split;
#[cfg(feature = "sqlite")]
mod sqlite;
pub(crate) mod statements;
mod stops;
mod timing;
mod transactional;
pub(crate) mod url;
mod warnings;
mod window;
mod wire;

pub(crate) use connection::call::store_error;
pub(crate) use insert::Producer;
pub(crate) use producer::{insert, statements_of};
pub(crate) use schema::script;
pub(crate) use transactional::SqlTransactional;

/// A worker's connections for fetches, heartbeats and its session lock.
const FURTHER_CONNECTIONS: usize = 3;

/// A store on one sqlx database, over separate connections.
pub(crate) struct SqlStore<D: Driver> {
    settings: StoreSettings,
    sql: Arc<Statements>,
    /// Writes completions, where one statement can.
    at_once: Option<AtOnce>,
    pool: D::Pool,
    poll: Link<D>,
    settle: Link<D>,
    /// Claims records, in claimed mode only. Where there is one writer, it settles them too.
    claims: Link<D>,
    control: Link<D>,
    /// Reads and writes reports on the connection of `control`, or on any other if that cannot be opened.
    reports: Link<D>,
    /// Reads the list of handlers in a process that only schedules.
    plain: Link<D>,
    /// Reads and writes ticks, which must not wait for a settle, and may wait for another transaction's lock.
    ticks: Link<D>,
    /// Reserves rates and wakes their records, which must wait for neither, and only briefly for a lock.
    rates: Link<D>,
    /// The time given to the reads of fetches.
    patience: Patience,
    sentinel: Sentinel,
    letters: Letters,
    /// Where the next audit looks for orphaned lanes, and for unroutable ones.
    orphans: window::Window,
    unroutable: window::Window,
    proof: Proof,
    places: Arc<Places<D>>,
    /// The server that the store is bound to, if any. Never changes.
    home: Option<HomeServer>,
    /// The `control` of the store that a bound store was made from.
    unbound: Option<Link<D>>,
}

impl<D: Driver> SqlStore<D> {
    pub(crate) fn new(pool: D::Pool, settings: StoreSettings) -> Self {
        let sql = Arc::new(Statements::render(&D::DIALECT, D::FAMILY, &settings.tables));
        Self::over(pool, settings, sql, Proof::default(), None, Arc::default())
    }

    fn over(
        pool: D::Pool,
        settings: StoreSettings,
        sql: Arc<Statements>,
        proof: Proof,
        home: Option<HomeServer>,
        places: Arc<Places<D>>,
    ) -> Self {
        let link = |role, async_commit| {
            let session = Session { role, timeout: settings.call_timeout, async_commit };
            Link::new(
                pool.clone(),
                session,
                Arc::clone(&settings.on_connect),
                proof.clone(),
                home.clone(),
                Arc::clone(&places),
            )
        };
        let control = link(Role::Control, false);
        // A worker has little to control. SQLite's connections cost no server anything, and are set up as they are opened.
        let settle = match home.is_some() && D::FAMILY != dialect::Family::Sqlite {
            true => control.shared(Role::Settle, settings.async_settle),
            false => link(Role::Settle, settings.async_settle),
        };
        Self {
            poll: link(Role::Poll, false),
            settle,
            claims: link(Role::Claim, settings.async_settle),
            reports: control.shared(Role::Control, false).always_sharing(),
            control,
            plain: link(Role::Plain, false),
            ticks: link(Role::Control, false),
            // A reservation is soon used up, and a lost wake is repeated, so their commits do not wait for the disk.
            rates: link(Role::Settle, true),
            patience: Patience::default(),
            letters: Letters::default(),
            orphans: Default::default(),
            unroutable: Default::default(),
            sentinel: Sentinel::default(),
            at_once: sql.settle_at_once(settings.completed).map(AtOnce::new),
            settings,
            sql,
            pool,
            proof,
            places,
            home,
            unbound: None,
        }
    }

    /// Another store on the same database, with separate connections.
    fn beside(&self, home: Option<HomeServer>) -> Self {
        let (pool, sql) = (self.pool.clone(), Arc::clone(&self.sql));
        Self::over(pool, self.settings.clone(), sql, self.proof.clone(), home, Arc::clone(&self.places))
    }

    /// The only way to the database: runs `work` within the time limit. `work` borrows a connection from a
    /// [`Link`] and keeps it at its end. If `work` fails, is cut off or is dropped, the connection is closed
    /// and never used again.
    async fn call<T>(
        &self,
        name: &'static str,
        work: impl Future<Output = Result<T, sqlx::Error>> + Send,
    ) -> Result<T, StoreError> {
        within::<D, T>(name, self.settings.call_timeout, work).await
    }

    /// Runs a read of a fetch as [`call`](Self::call) does, on the fetch connection. Walking over dead rows
    /// of the table may take longer than the time limit, at each attempt. A read without a reply in time is
    /// therefore given more time at the next attempt.
    async fn read_patiently<T>(
        &self,
        name: &'static str,
        work: impl Future<Output = Result<T, sqlx::Error>> + Send,
    ) -> Result<T, StoreError> {
        self.patience.read(name, &self.poll, self.settings.call_timeout, work).await
    }
}

#[async_trait]
impl<D: Driver> Store for SqlStore<D> {
    fn own_thread(&self) -> bool {
        true
    }

    fn for_heartbeat(&self) -> Arc<dyn Store> {
        Arc::new(self.beside(self.home.clone()))
    }

    fn bound_to(&self, server: Server) -> Arc<dyn Store> {
        let bound = self.beside(Some(HomeServer::new(server)));
        bound.control.inherit(&self.control);
        // SQLite's connections are set up for one role as they are opened.
        let unbound =
            (D::FAMILY != dialect::Family::Sqlite).then(|| self.control.shared(Role::Control, false));
        Arc::new(Self { unbound, ..bound })
    }

    async fn return_connection(&self) {
        if let Some(unbound) = &self.unbound {
            unbound.take_first(&[&self.control, &self.poll]).await;
        }
    }

    async fn reserve_connection(&self) -> Option<Box<dyn Send>> {
        self.places.reserve().await
    }

    async fn check_login(&self) -> Result<(), StoreError> {
        self.call("connect", self.control.try_opening(1)).await
    }

    async fn server_changed(&self) {
        match &self.home {
            Some(home) => home.changed().await,
            None => std::future::pending().await,
        }
    }

    fn statements(&self) -> Vec<(&'static str, Arc<str>)> {
        let by_range = self.at_once.as_ref().map(|at_once| ("settle_by_range", Arc::clone(at_once.of(true))));
        self.sql.named().into_iter().chain(by_range).collect()
    }

    async fn check_connections(&self) -> Result<(), StoreError> {
        self.call("connect", self.control.try_opening(FURTHER_CONNECTIONS)).await
    }

    fn refused_login(&self) -> Option<(Duration, String)> {
        self.places.refused_login()
    }

    async fn close_idle(&self, unused_for: Duration) {
        for link in
            [&self.poll, &self.settle, &self.claims, &self.control, &self.plain, &self.ticks, &self.rates]
        {
            within::<D, _>("close", self.settings.call_timeout, async {
                link.close_idle(unused_for).await;
                Ok(())
            })
            .await
            .unwrap_or_default();
        }
    }

    fn notifier(&self) -> Option<Arc<dyn Notifier>> {
        D::notifier(&self.pool, &self.settings, Arc::new(self.settle.shared(Role::Plain, false)))
    }
}
