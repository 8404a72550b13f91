//! A connection of the store, opened when needed and never shared after a failure.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use sqlx::AssertSqlSafe;
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    cause,
    connecting::{connect, set_up},
    places::{Open, Place, Places},
    proof::Proof,
};
use crate::{
    rules::fetch::horizon::Server,
    store::{
        ErrorClass, HomeServer, OTHER_SERVER, StoreError,
        sql::driver::{Driver, DriverResult, Kind, Outlet, Role, Session},
    },
};

/// One use of a connection. Links that share a connection set it up anew whenever they take it from each other.
pub(crate) struct Link<D: Driver> {
    pool: D::Pool,
    session: Session,
    /// Statements of the user for a new connection. Never changes.
    on_connect: Arc<[String]>,
    /// The proof that the address keeps the session of a connection. Asked for before a setting is made.
    proof: Proof,
    /// The only server to which the connection may lead. `None` if the store is bound to no server.
    home: Option<HomeServer>,
    place: Arc<Mutex<Place<D>>>,
    places: Arc<Places<D>>,
    /// Whether any failure to connect is a reason to borrow another link's connection.
    always_shares: bool,
}

impl<D: Driver> Link<D> {
    pub(crate) fn new(
        pool: D::Pool,
        session: Session,
        on_connect: Arc<[String]>,
        proof: Proof,
        home: Option<HomeServer>,
        places: Arc<Places<D>>,
    ) -> Self {
        Self { pool, session, on_connect, proof, home, place: places.add(), places, always_shares: false }
    }

    /// Another use of the same connection. A plain one takes it as it is, and opens it without the user's statements.
    pub(crate) fn shared(&self, role: Role, async_commit: bool) -> Self {
        Self {
            pool: self.pool.clone(),
            session: Session { role, async_commit, ..self.session },
            on_connect: if role == Role::Plain { Arc::default() } else { Arc::clone(&self.on_connect) },
            proof: self.proof.clone(),
            home: self.home.clone(),
            place: Arc::clone(&self.place),
            places: Arc::clone(&self.places),
            always_shares: false,
        }
    }

    /// For the few calls by which a process without files or a resolver makes its trouble known.
    pub(crate) fn always_sharing(self) -> Self {
        Self { always_shares: true, ..self }
    }

    /// Takes the idle connection of another link, which saves opening one.
    pub(crate) fn inherit(&self, other: &Self) {
        if let (Ok(mut own), Ok(mut other)) = (self.place.try_lock(), other.place.try_lock()) {
            std::mem::swap(&mut *own, &mut *other);
        }
    }

    /// Replaces its connection with the first idle one of these links, if they have any.
    pub(crate) async fn take_first(&self, others: &[&Self]) {
        for other in others {
            let (open, used_at) = {
                let mut place = other.place.lock().await;
                (place.take(self.session.role), place.used_at)
            };
            if let Some(open) = open {
                let mut own = self.place.lock().await;
                (own.idle, own.used_at) = (Some(Open { _closer: self.close_with_pool(), ..open }), used_at);
                return;
            }
        }
    }

    /// Borrows the connection. If there is none, opens it. If the server refuses, borrows another link's.
    pub(crate) async fn borrow(&self) -> Result<Borrowed<D>, sqlx::Error> {
        let mut place = Arc::clone(&self.place).lock_owned().await;
        let (place, mut open) = match place.take(self.session.role) {
            Some(open) => (place, open),
            None => Box::pin(self.open_or_share(place)).await?,
        };
        if self.session.role != Role::Plain {
            if open.session.role != self.session.role {
                D::set_up(&mut open.conn, self.session).await?;
                open.session = self.session;
            }
            self.check_home(&mut open.conn, &mut open.server).await?;
        }
        Ok(Borrowed { place, open })
    }

    async fn open_or_share(
        &self,
        mut place: OwnedMutexGuard<Place<D>>,
    ) -> Result<(OwnedMutexGuard<Place<D>>, Open<D>), sqlx::Error> {
        if place.was_just_refused() {
            drop(place);
            if let Some(other) = self.places.any(self.session.role).await {
                return Ok(other);
            }
            place = Arc::clone(&self.place).lock_owned().await;
        }
        let opened = self.open(self.session).await;
        self.places.record(&opened);
        let error = match opened {
            Err(error) if self.is_refusal(&error) => error,
            Err(error) if self.always_shares => {
                drop(place);
                return self.places.any(self.session.role).await.ok_or(error);
            }
            opened => {
                place.refused_at = None;
                return Ok((place, opened?));
            }
        };
        if place.refused_at.replace(Instant::now()).is_none() {
            let error = cause::line::<D>(&error);
            tracing::warn!(target: "keylane", error, "the database has refused a connection, so the open ones are shared");
        }
        drop(place);
        self.places.any(self.session.role).await.ok_or(error)
    }

    /// Whether the server works and only refuses new connections. A refused login counts only for workers that have started,
    /// so that a wrong password still fails the start.
    fn is_refusal(&self, error: &sqlx::Error) -> bool {
        cause::lacks_connections::<D>(error) || self.home.is_some() && cause::refuses_login::<D>(error)
    }

    /// Opens this many connections side by side, and closes them again.
    pub(crate) async fn try_opening(&self, count: usize) -> Result<(), sqlx::Error> {
        let mut opened = Vec::new();
        let result = async {
            while opened.len() < count {
                let next = self.open(self.session).await;
                self.places.record(&next);
                opened.push(next?);
            }
            Ok(())
        };
        let result = result.await;
        for Open { conn, .. } in opened {
            drop(D::close(conn).await);
        }
        result
    }

    /// Runs a read, and repeats it once if it has failed on a connection that was already open. The server may have
    /// closed that one long ago, as in a restart, so its failure is no sign of an outage.
    pub(crate) async fn reconnecting<T, F>(&self, read: impl Fn() -> F) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let was_open = self.is_open();
        match read().await {
            Err(error) if was_open && error.class == ErrorClass::Reconnect && !error.timed_out => {}
            result => return result,
        }
        read().await
    }

    /// Opens the connection for the next borrower. The server cancels its statements after `timeout`.
    pub(crate) async fn open_anew(&self, timeout: Duration) -> Result<(), sqlx::Error> {
        let mut place = self.place.lock().await;
        place.idle = None;
        place.idle = match self.open(Session { timeout, ..self.session }).await {
            Err(error) if self.is_refusal(&error) => None,
            opened => Some(opened?),
        };
        place.used_at = Instant::now();
        Ok(())
    }

    /// Sets up a new connection of the caller like that of this link.
    pub(crate) async fn adopt(&self, conn: &mut D::Connection) -> Result<(), sqlx::Error> {
        self.proof.of::<D>(&self.pool).await?;
        set_up::<D>(conn, self.session, &self.on_connect).await?;
        self.check_home(conn, &mut None).await
    }

    /// Whether the connection is open, idle or in use.
    pub(crate) fn is_open(&self) -> bool {
        self.place.try_lock().ok().is_none_or(|place| place.idle.is_some())
    }

    /// Closes the idle connection, so that the next borrower opens another one.
    pub(crate) async fn discard(&self) {
        self.place.lock().await.idle = None;
    }

    async fn open(&self, session: Session) -> Result<Open<D>, sqlx::Error> {
        if session.role != Role::Plain {
            self.proof.of::<D>(&self.pool).await?;
        }
        let conn = connect::<D>(&self.pool, session, &self.on_connect).await?;
        Ok(Open { conn, session, server: None, _closer: self.close_with_pool() })
    }

    /// Nothing else closes the idle connections of an outbox without workers. Workers keep theirs until their shutdown.
    fn close_with_pool(&self) -> Option<AbortOnDropHandle<()>> {
        if self.home.is_some() {
            return None;
        }
        let (closed, place) = (D::close_event(&self.pool), Arc::downgrade(&self.place));
        Some(AbortOnDropHandle::new(tokio::spawn(async move {
            closed.await;
            let Some(place) = place.upgrade() else { return };
            let idle = place.lock().await.idle.take();
            // The handle may be that of this task, which must finish closing first.
            if let Some(Open { conn, _closer, .. }) = idle {
                drop(D::close(conn).await);
            }
        })))
    }

    async fn check_home(
        &self,
        conn: &mut D::Connection,
        known: &mut Option<Server>,
    ) -> Result<(), sqlx::Error> {
        let Some(home) = &self.home else { return Ok(()) };
        let server = match *known {
            Some(server) => server,
            None => *known.insert(answering::<D>(conn).await?),
        };
        if home.is(server) { Ok(()) } else { Err(sqlx::Error::Io(std::io::Error::other(OTHER_SERVER))) }
    }

    /// Closes the connection if it was not used for this long. The next borrower opens another one.
    pub(crate) async fn close_idle(&self, unused_for: Duration) {
        let Ok(mut place) = self.place.try_lock() else { return };
        if place.used_at.elapsed() < unused_for {
            return;
        }
        let idle = place.idle.take();
        drop(place);
        if let Some(Open { conn, .. }) = idle {
            // The connection is dropped either way, so an error of closing does not matter.
            drop(D::close(conn).await);
        }
    }
}

impl<D: Driver> Outlet for Link<D> {
    fn send(&self, sql: String) -> DriverResult<'_, ()> {
        Box::pin(async move {
            let mut conn = self.borrow().await?;
            D::script(&mut conn, AssertSqlSafe(sql.into())).await?;
            conn.keep();
            Ok(())
        })
    }

    fn close_unused(&self, unused_for: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.close_idle(unused_for))
    }
}

/// The server to which a connection leads.
async fn answering<D: Driver>(conn: &mut D::Connection) -> Result<Server, sqlx::Error> {
    let sql = AssertSqlSafe(Arc::from(format!("SELECT {}", D::DIALECT.server)));
    let rows = D::query_text(conn, sql, &[Kind::Int]).await?;
    Ok(Server(rows.first().map_or(0, |row| row.int(0))))
}

/// A borrowed connection. Only [`keep`](Self::keep) puts it back. After an error, a timeout or a cancelled
/// call it is closed, with all that was open on it.
pub(crate) struct Borrowed<D: Driver> {
    open: Open<D>,
    place: OwnedMutexGuard<Place<D>>,
}

impl<D: Driver> Borrowed<D> {
    /// Puts the connection back: the work is done and the connection is clean.
    pub(crate) fn keep(mut self) {
        (self.place.idle, self.place.used_at) = (Some(self.open), Instant::now());
    }

    /// Asks which server the connection leads to.
    pub(crate) async fn server(&mut self) -> Result<Server, sqlx::Error> {
        Ok(*self.open.server.insert(answering::<D>(&mut self.open.conn).await?))
    }
}

impl<D: Driver> Deref for Borrowed<D> {
    type Target = D::Connection;
    fn deref(&self) -> &D::Connection {
        &self.open.conn
    }
}

impl<D: Driver> DerefMut for Borrowed<D> {
    fn deref_mut(&mut self) -> &mut D::Connection {
        &mut self.open.conn
    }
}

#[cfg(all(test, feature = "sqlite"))]
mod tests {
    use sqlx::{Sqlite, SqlitePool, sqlite::SqliteConnectOptions};

    use super::*;
    use crate::store::sql::driver::Role;

    fn link() -> Link<Sqlite> {
        let session = Session { role: Role::Control, timeout: Duration::from_secs(5), async_commit: false };
        let options = SqliteConnectOptions::new().in_memory(true);
        Link::new(
            SqlitePool::connect_lazy_with(options),
            session,
            Arc::default(),
            Proof::default(),
            None,
            Arc::default(),
        )
    }

    /// The server closes a connection that rests, and a statement on it would fail.
    #[tokio::test]
    async fn a_connection_that_has_rested_too_long_is_not_used_again() {
        let link = link();
        link.borrow().await.unwrap().keep();
        let mut place = link.place.lock().await;
        let longest = Duration::from_secs(15);
        place.used_at = Instant::now() - longest + Duration::from_secs(2);
        place.idle = place.take_within(|_| longest);
        assert!(place.idle.is_some(), "it has rested for 13 s");
        place.used_at -= Duration::from_secs(3);
        assert!(place.take_within(|_| longest).is_none(), "it has rested for 16 s");
        assert!(place.idle.is_none(), "and is closed");
    }

    #[tokio::test]
    async fn a_connection_is_closed_once_it_was_not_used_for_so_long() {
        let link = link();
        link.borrow().await.unwrap().keep();
        link.close_idle(Duration::from_secs(60)).await;
        assert!(link.place.lock().await.idle.is_some(), "used just now");
        link.close_idle(Duration::ZERO).await;
        assert!(link.place.lock().await.idle.is_none(), "used by nobody");
        link.borrow().await.unwrap().keep();
        assert!(link.place.lock().await.idle.is_some(), "opened again");
    }
}
