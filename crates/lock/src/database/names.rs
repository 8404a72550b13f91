//! Locks by name (`GET_LOCK`), one for each ticket. A session of the ticket's client holds the name. A waiter asks
//! the server for the name, and gets it when the ticket has gone.

use std::{sync::Arc, time::Duration};

use keylane_sql::Lent;
use sqlx::{ConnectOptions, Connection, MySql, MySqlConnection, MySqlPool, mysql::MySqlPoolOptions};
use tokio::{
    sync::{Mutex, Semaphore},
    time::{Instant, sleep, timeout},
};

use crate::{
    database::{LockDatabase, Wake},
    rules::POLL_INTERVAL,
    signals::{Waiter, Waiters},
};

/// The most sessions of a client that wait for names. Further waiters poll. Several clients must fit into a
/// server's default of 151 connections.
const WAITING_SESSIONS: u32 = 16;
/// How long a call that does not wait for a name may take.
const CALL_LIMIT: Duration = Duration::from_secs(5);
/// The pause after a failed attempt to connect. Calls take turns, so they would pile up if each waited for an attempt of its own.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct Holding {
    session: Option<MySqlConnection>,
    /// When the last attempt to open a session failed, unless one has succeeded since.
    failed_at: Option<Instant>,
}

/// How a wait for a name has ended.
enum NameWait {
    Free,
    StillHeld,
    /// There was no session, or the server has interrupted the wait.
    Unknown,
}

/// The sessions of a client that hold names and wait for names.
#[derive(Debug)]
pub struct Names {
    direct: MySqlPool,
    /// Holds the names of all tickets of this client.
    holding: Mutex<Holding>,
    /// Each session asks for one name.
    waiting: MySqlPool,
    /// A permit for each of those sessions. A waiter that gets none polls at once, because the others may wait for hours.
    permits: Semaphore,
    /// When a waiter last got no session in time. Its attempt to connect may still be in flight.
    missed_at: Mutex<Option<Instant>>,
}

impl LockDatabase for MySql {
    type Wake = Names;
}

impl Wake<MySql> for Names {
    fn new(direct: &MySqlPool, _: &MySqlPool, _: Arc<Waiters>) -> Self {
        let waiting = MySqlPoolOptions::new()
            .max_connections(WAITING_SESSIONS)
            .acquire_timeout(CALL_LIMIT)
            .idle_timeout(Duration::from_secs(10))
            .test_before_acquire(false)
            .connect_lazy_with((*direct.connect_options()).clone());
        let permits = Semaphore::new(WAITING_SESSIONS as usize);
        Self {
            direct: direct.clone(),
            holding: Mutex::default(),
            waiting,
            permits,
            missed_at: Mutex::default(),
        }
    }

    async fn open(&self, ticket: &str) {
        self.hold(&mut *self.holding.lock().await, ticket, "SELECT GET_LOCK(?, 0)").await;
    }

    async fn close(&self, ticket: &str) {
        // A name ends with its session.
        let mut holding = self.holding.lock().await;
        if holding.session.is_some() {
            self.hold(&mut holding, ticket, "SELECT RELEASE_LOCK(?)").await;
        }
    }

    /// A server, and sometimes a network, closes sessions that send nothing for long.
    async fn keep(&self, tickets: &[&str]) {
        if !self.is_alive().await {
            for ticket in tickets {
                self.open(ticket).await;
            }
        }
    }

    async fn wait(&self, waiter: &Waiter, ticket: &str, longest: Duration) {
        // The name was free although the ticket was there: no session holds the name, so it brings no signal.
        if waiter.ignores(ticket) {
            return sleep(longest.min(waiter.poll_delay(ticket))).await;
        }
        match timeout(longest, self.wait_for_name(ticket, longest)).await {
            Ok(Ok(NameWait::Free)) => waiter.ignore(ticket),
            Ok(Ok(NameWait::StillHeld)) | Err(_) => {}
            Ok(Ok(NameWait::Unknown) | Err(_)) => sleep(longest.min(waiter.poll_delay(ticket))).await,
        }
    }
}

impl Names {
    /// Runs the statement in the session that holds the names. If that fails, other clients poll.
    async fn hold(&self, holding: &mut Holding, ticket: &str, sql: &'static str) {
        // The session is taken out, so that a call that is dropped leaves none with a half-read answer.
        let session = holding.session.take();
        let connects = session.is_none();
        if holding.failed_at.is_some_and(|at| at.elapsed() < RECONNECT_PAUSE) {
            return;
        }
        let held = async {
            let mut session = match session {
                Some(session) => session,
                None => self.direct.connect_options().connect().await?,
            };
            sqlx::query(sql).bind(name(ticket)).execute(&mut session).await?;
            Ok::<_, sqlx::Error>(session)
        };
        let error = match timeout(CALL_LIMIT, held).await {
            Ok(Ok(session)) => return *holding = Holding { session: Some(session), failed_at: None },
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no response".to_owned(),
        };
        if holding.failed_at.is_none() {
            tracing::warn!(target: "keylane_lock", %error, "could not lock the ticket names");
        }
        holding.failed_at = connects.then(Instant::now);
    }

    /// Whether the session that holds the names answers.
    async fn is_alive(&self) -> bool {
        let mut holding = self.holding.lock().await;
        let Some(mut session) = holding.session.take() else { return false };
        let is_alive = matches!(timeout(CALL_LIMIT, session.ping()).await, Ok(Ok(())));
        holding.session = is_alive.then_some(session);
        is_alive
    }

    /// A session for one wait, unless that takes longer than a poll. A slower handshake finishes in the background,
    /// and serves a later wait.
    async fn session(&self) -> Option<Lent<MySql>> {
        let is_paused = self.missed_at.lock().await.is_some_and(|at| at.elapsed() < RECONNECT_PAUSE);
        if is_paused && self.waiting.num_idle() == 0 {
            return None;
        }
        // The options change with a new primary or a new password.
        self.waiting.set_connect_options((*self.direct.connect_options()).clone());
        let session = timeout(POLL_INTERVAL, Lent::from(&self.waiting, true)).await;
        let session = session.ok().and_then(Result::ok);
        // Also after a refusal, or each poll would try to connect.
        if session.is_none() {
            *self.missed_at.lock().await = Some(Instant::now());
        }
        session
    }

    /// A session that gets the name gives it back at once, for the next waiter.
    async fn wait_for_name(&self, ticket: &str, longest: Duration) -> Result<NameWait, sqlx::Error> {
        let Ok(_permit) = self.permits.try_acquire() else { return Ok(NameWait::Unknown) };
        let Some(mut session) = self.session().await else { return Ok(NameWait::Unknown) };
        // The server should end the wait before `longest` does. It takes up to a second to notice a closed socket, and
        // the next wait would open another session meanwhile. MySQL counts whole seconds.
        let seconds = longest.saturating_sub(2 * POLL_INTERVAL).as_secs().max(1);
        // The server ends a wait for a name when its socket closes.
        session.disconnect_on_drop();
        let got =
            sqlx::query_scalar("SELECT CASE GET_LOCK(?, ?) WHEN 1 THEN RELEASE_LOCK(?) WHEN 0 THEN 0 END")
                .bind(name(ticket))
                .bind(seconds)
                .bind(name(ticket));
        let got: Option<i64> = got.fetch_one(session.conn()).await?;
        session.commit().await?;
        Ok(match got {
            Some(1) => NameWait::Free,
            Some(0) => NameWait::StillHeld,
            _ => NameWait::Unknown,
        })
    }
}

impl Drop for Names {
    fn drop(&mut self) {
        let Some(session) = self.holding.get_mut().session.take() else { return };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(session.close());
        }
    }
}

/// Names are global on a server: the prefix keeps them apart from those of other programs.
fn name(ticket: &str) -> String {
    format!("keylane_lock_{ticket}")
}
