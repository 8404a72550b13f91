//! The renewal of all tickets of a client, by one task that runs while there are tickets.

use std::{
    collections::{HashMap, HashSet},
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak, mpsc},
    thread,
    time::Duration,
};

use keylane_sql::{Kind, Value};
use tokio::{
    sync::oneshot,
    task::AbortHandle,
    time::{sleep, timeout},
};

use crate::{
    clock,
    connections::Source,
    database::{LockDatabase, Wake},
    error::LockError,
    rules,
    shared::{Shared, chance},
    trust::Trust,
};

/// Tickets of one statement at most.
const STEP: usize = 500;
/// The thread of a pause needs little more than its wait.
const STACK_BYTES: usize = 128 * 1024;

/// The tickets of a client, by their names.
#[derive(Debug, Default)]
pub(crate) struct Tickets(Mutex<Tracked>);

#[derive(Debug, Default)]
struct Tracked {
    trusts: HashMap<String, Arc<Trust>>,
    task: Option<AbortHandle>,
}

impl Tickets {
    fn tracked(&self) -> MutexGuard<'_, Tracked> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the renewals of a ticket, which then expires.
    pub(crate) fn remove(&self, ticket: &str) {
        self.tracked().trusts.remove(ticket);
    }

    fn all(&self) -> Vec<(String, Arc<Trust>)> {
        let tracked = self.tracked();
        tracked.trusts.iter().map(|(ticket, trust)| (ticket.clone(), Arc::clone(trust))).collect()
    }
}

impl<DB: LockDatabase> Shared<DB> {
    /// Begins the renewals of a ticket, until it is removed.
    pub(crate) fn track(self: &Arc<Self>, ticket: &str, trust: Arc<Trust>) {
        let mut tracked = self.tickets.tracked();
        tracked.trusts.insert(ticket.to_owned(), trust);
        // The task may have ended with its runtime.
        if tracked.task.as_ref().is_none_or(AbortHandle::is_finished) {
            // Without the budget of tokio: the wake-up of a task that has used it up stays on its thread, which a
            // holder may block. Each renewal waits for the database, so the task keeps no thread from others.
            let renewals = tokio::task::unconstrained(keep(Arc::downgrade(self)));
            tracked.task = Some(tokio::spawn(renewals).abort_handle());
        }
    }

    /// Renews tickets of this client, and tells each trust the result.
    pub(crate) async fn renew(
        &self,
        tickets: &[(String, Arc<Trust>)],
        source: Option<Source>,
    ) -> Result<(), LockError> {
        let sent_at = clock::now();
        let names: Vec<String> = tickets.iter().map(|(ticket, _)| ticket.clone()).collect();
        let living = self.limited("renew", self.extend(names, source)).await?;
        for (ticket, trust) in tickets {
            if living.contains(ticket) {
                trust.renewed(sent_at);
            } else {
                trust.lose();
                self.tickets.remove(ticket);
            }
        }
        Ok(())
    }

    /// Returns the tickets that were extended. They are read on the connection that has written, because another
    /// one may lead to a former primary that lags behind.
    async fn extend(
        &self,
        names: Vec<String>,
        source: Option<Source>,
    ) -> Result<HashSet<String>, sqlx::Error> {
        let (mut lent, _) = self.renewals.acquire(source).await?;
        let living = async {
            let values = vec![Value::millis(self.lease), Value::Texts(names.clone())];
            if DB::execute(lent.conn(), &self.sql.renew, values, self.named).await?.rows == names.len() as u64
            {
                return Ok(names.into_iter().collect());
            }
            let values = vec![Value::Texts(names)];
            let living = DB::query(lent.conn(), &self.sql.living, values, &[Kind::Text], self.named).await?;
            Ok(living.into_iter().map(|mut row| row.take_text(0)).collect())
        };
        let living = living.await;
        lent.finish(living).await
    }

    /// Renews all tickets, and retries after any error until their leases end. Returns when the last attempt began.
    async fn renew_all(&self, limit: Duration) -> Duration {
        let mut failed = 0;
        loop {
            let (began, tickets) = (clock::now(), self.tickets.all());
            // After an outage or a switchover, each idle connection of the pool may fail or hang once.
            let source = (failed % 2 == 1).then_some(Source::Spare);
            let mut result = Ok(());
            for tickets in tickets.chunks(STEP) {
                let renewed = timeout(limit, self.renew(tickets, source)).await;
                result = result.and(renewed.unwrap_or(Err(LockError::NoAnswer { call: "renew", limit })));
            }
            let Err(error) = result else { return began };
            if failed == 0 {
                tracing::warn!(target: "keylane_lock", %error, "locks were not renewed; retrying");
            }
            if self.pool.is_closed() || tickets.iter().all(|(_, trust)| trust.has_ended()) {
                return began;
            }
            failed += 1;
            sleep(rules::backoff(failed, chance())).await;
        }
    }
}

/// Renews all tickets while there are any.
async fn keep<DB: LockDatabase>(shared: Weak<Shared<DB>>) {
    let Some(every) = shared.upgrade().map(|shared| rules::renewal_interval(shared.lease)) else { return };
    let mut due = clock::now() + every;
    loop {
        pause(due.saturating_sub(clock::now())).await;
        let Some(shared) = shared.upgrade() else { return };
        due = shared.renew_all(every).await + every;
        let tickets = shared.tickets.all();
        let names: Vec<&str> = tickets.iter().map(|(ticket, _)| ticket.as_str()).collect();
        // Wake-ups are optional, and must not cost the lease.
        let _ = timeout(every, DB::Wake::keep(&shared.wake, &names)).await;
        let mut tracked = shared.tickets.tracked();
        if tracked.trusts.is_empty() {
            tracked.task = None;
            return;
        }
    }
}

/// Waits on a thread. A holder that blocks its thread may stop the timers of the runtime, because tokio lets one thread
/// wait for all timers and sockets, and this thread runs tasks, too. The end of this pause wakes another thread of the
/// runtime, which runs the renewal and then waits for its answer.
async fn pause(every: Duration) {
    // Nothing is sent: the thread ends early when this future is dropped.
    let (_open, closed) = mpsc::channel::<Infallible>();
    let (ends, ended) = oneshot::channel();
    let waits = move || {
        let _ = closed.recv_timeout(every);
        let _ = ends.send(());
    };
    match thread::Builder::new().name("keylane-lock".to_owned()).stack_size(STACK_BYTES).spawn(waits) {
        Ok(_) => drop(ended.await),
        Err(_) => sleep(every).await,
    }
}
