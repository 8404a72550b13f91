//! Sends the reservations of accounts, those that have waited together in one round trip.
//!
//! Only one trip is in flight. Shared rates use the same connection, and must not queue behind hundreds of accounts.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::{
    sync::{Mutex as AsyncMutex, oneshot},
    time::Instant,
};

use crate::{
    store::{Store, WantedTurns},
    telemetry::Observers,
};

/// A trip locks its rows until it ends, and its first turns wait for its last.
const PER_TRIP: usize = 32;

pub(super) struct Reservations {
    store: Arc<dyn Store>,
    observers: Observers,
    waiting: Mutex<VecDeque<Request>>,
    /// Held by the call that makes a trip for all.
    connection: AsyncMutex<()>,
}

pub(super) const NO_ANSWER: &str = "the database has not answered in time";

type Request = (WantedTurns, oneshot::Sender<Result<Reserved, String>>);

pub(super) struct Reserved {
    /// The microseconds until the account's reservations end.
    pub(super) ends_in: i64,
    pub(super) asked: Instant,
    pub(super) answered: Instant,
}

impl Reservations {
    pub(super) fn new(store: &Arc<dyn Store>, observers: &Observers) -> Self {
        let (waiting, connection) = Default::default();
        Self { store: Arc::clone(store), observers: observers.clone(), waiting, connection }
    }

    /// Fails if the trip has, or if the call that made it was dropped.
    pub(super) async fn reserve(&self, wanted: WantedTurns) -> Result<Reserved, String> {
        let (sender, mut answer) = oneshot::channel();
        self.waiting().push_back((wanted, sender));
        loop {
            tokio::select! {
                biased;
                answer = &mut answer => return answer.unwrap_or_else(|_| Err(NO_ANSWER.to_owned())),
                _connection = self.connection.lock() => self.make_trip().await,
            }
        }
    }

    async fn make_trip(&self) {
        let (wanted, senders): (Vec<_>, Vec<_>) = {
            let mut waiting = self.waiting();
            waiting.retain(|(_, sender)| !sender.is_closed());
            let count = waiting.len().min(PER_TRIP);
            waiting.drain(..count).unzip()
        };
        // The caller's own answer can arrive between its checks for that and for the lock.
        if wanted.is_empty() {
            return;
        }
        let asked = Instant::now();
        let ends = match self.store.reserve_rates(&wanted).await {
            Ok(ends) => ends,
            Err(error) => {
                senders.into_iter().for_each(|sender| drop(sender.send(Err(error.to_string()))));
                return self.observers.emit(error.signal());
            }
        };
        let answered = Instant::now();
        for (sender, ends_in) in senders.into_iter().zip(ends) {
            sender.send(Ok(Reserved { ends_in, asked, answered })).ok();
        }
    }

    fn waiting(&self) -> MutexGuard<'_, VecDeque<Request>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
