//! The connections of one outbox, which stand in for each other while the server refuses more.

use std::{
    sync::{Arc, PoisonError, Weak},
    time::Duration,
};

use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;

use super::{cause, handshakes::HandshakeLog};
use crate::{
    rules::fetch::horizon::Server,
    store::sql::driver::{Driver, Role, Session},
};

/// A connection, and what is known of it.
pub(super) struct Open<D: Driver> {
    pub(super) conn: D::Connection,
    /// What it is set up for.
    pub(super) session: Session,
    /// Once it was asked. A connection leads to the same server until its end.
    pub(super) server: Option<Server>,
    /// The task that closes it with the user's pool.
    pub(super) _closer: Option<AbortOnDropHandle<()>>,
}

/// Where a connection is kept between calls.
pub(super) struct Place<D: Driver> {
    pub(super) idle: Option<Open<D>>,
    pub(super) used_at: Instant,
    /// When the server last refused to open it.
    pub(super) refused_at: Option<Instant>,
}

impl<D: Driver> Place<D> {
    /// Takes the idle connection, unless the server may have closed it meanwhile, or this role cannot use it.
    pub(super) fn take(&mut self, role: Role) -> Option<Open<D>> {
        // A plain connection may lead through any pooler.
        self.take_within(D::longest_rest)
            .filter(|open| role == Role::Plain || open.session.role != Role::Plain)
    }

    pub(super) fn take_within(&mut self, longest_rest: impl Fn(Role) -> Duration) -> Option<Open<D>> {
        self.idle.take().filter(|open| self.used_at.elapsed() <= longest_rest(open.session.role))
    }

    pub(super) fn was_just_refused(&self) -> bool {
        self.refused_at.is_some_and(|at| at.elapsed() < Duration::from_secs(10))
    }
}

type Listed<D> = Vec<Weak<Mutex<Place<D>>>>;

/// All places, oldest first. The heartbeat's is therefore the last resort.
pub(crate) struct Places<D: Driver> {
    all: std::sync::Mutex<Listed<D>>,
    handshakes: HandshakeLog,
    login: std::sync::Mutex<Option<RefusedLogin>>,
}

/// Refusals of the login since a connection was last opened.
struct RefusedLogin {
    since: Instant,
    error: String,
}

impl<D: Driver> Default for Places<D> {
    fn default() -> Self {
        Self {
            all: std::sync::Mutex::default(),
            handshakes: HandshakeLog::default(),
            login: Default::default(),
        }
    }
}

impl<D: Driver> Places<D> {
    pub(super) fn add(&self) -> Arc<Mutex<Place<D>>> {
        let place = Arc::new(Mutex::new(Place { idle: None, used_at: Instant::now(), refused_at: None }));
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|place| place.strong_count() > 0);
        all.push(Arc::downgrade(&place));
        place
    }

    /// Takes the result of opening a connection.
    pub(super) fn record<T>(&self, opened: &Result<T, sqlx::Error>) {
        self.handshakes.record(opened);
        let mut login = self.login.lock().unwrap_or_else(PoisonError::into_inner);
        match opened {
            Ok(_) => *login = None,
            Err(error) if cause::refuses_login::<D>(error) => {
                let since = login.as_ref().map_or_else(Instant::now, |login| login.since);
                *login = Some(RefusedLogin { since, error: cause::line::<D>(error) });
            }
            Err(_) => {}
        }
    }

    pub(crate) fn refused_login(&self) -> Option<(Duration, String)> {
        let login = self.login.lock().unwrap_or_else(PoisonError::into_inner);
        login.as_ref().map(|login| (login.since.elapsed(), login.error.clone()))
    }

    /// Locks a place that has a connection, if the login is refused and no other could be opened.
    pub(crate) async fn reserve(&self) -> Option<Box<dyn Send>> {
        self.refused_login()?;
        let (mut place, open) = self.any(Role::Control).await?;
        place.idle = Some(open);
        Some(Box::new(place))
    }

    /// Waits for the first place that has a connection.
    pub(super) async fn any(&self, role: Role) -> Option<(OwnedMutexGuard<Place<D>>, Open<D>)> {
        let all = self.all.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for place in all {
            let Some(place) = place.upgrade() else { continue };
            let mut place = place.lock_owned().await;
            if let Some(open) = place.take(role) {
                return Some((place, open));
            }
        }
        None
    }
}
