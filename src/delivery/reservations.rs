//! The one client of the table of rates. It reserves the turns of shared rates and accounts, those that have waited together in
//! one round trip, and purges the idle rows.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};

use super::background::Task;
use crate::{
    store::{ErrorClass, Store, StoreError, WantedTurns},
    telemetry::Observers,
};

/// A trip locks its rows until it ends, and its first turns wait for its last.
const PER_TRIP: usize = 32;
/// The pauses between the pages of a purge, and between two purges.
const PURGE_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_hours(1));

pub(super) const NO_ANSWER: &str = "the database has not answered in time";
const LOCKED: &str = "another transaction has locked its row in the table of rates";

/// Dropping the last clone ends the task.
#[derive(Clone)]
pub(super) struct Reservations {
    requests: mpsc::UnboundedSender<Request>,
    _task: Arc<Task<()>>,
}

type Request = (WantedTurns, oneshot::Sender<Result<Reserved, String>>);

pub(super) struct Reserved {
    /// The microseconds until the reservations of the rate end.
    pub(super) ends_in: i64,
    pub(super) asked: Instant,
    pub(super) answered: Instant,
}

impl Reservations {
    pub(super) fn start(store: &Arc<dyn Store>, observers: &Observers) -> Self {
        let (requests, received) = mpsc::unbounded_channel();
        let (store, observers) = (Arc::clone(store), observers.clone());
        let client = Client { store, observers, locked: BTreeSet::new(), purge: None };
        Self { requests, _task: Arc::new(Task::start(client.run(received))) }
    }

    /// Sends the request at once.
    pub(super) fn reserve(
        &self,
        wanted: WantedTurns,
    ) -> impl Future<Output = Result<Reserved, String>> + use<> {
        let (sender, answer) = oneshot::channel();
        self.requests.send((wanted, sender)).ok();
        async move { answer.await.unwrap_or_else(|_| Err(NO_ANSWER.to_owned())) }
    }
}

struct Client {
    store: Arc<dyn Store>,
    observers: Observers,
    /// The rows that were locked when they were last wanted.
    locked: BTreeSet<String>,
    /// When the next page is purged, and the name after which it begins. A service without rates may lack the table.
    purge: Option<(Instant, String)>,
}

impl Client {
    async fn run(mut self, mut received: mpsc::UnboundedReceiver<Request>) {
        // Shared rates go first, or they would queue behind hundreds of accounts.
        let [mut shared, mut accounts] = [VecDeque::new(), VecDeque::new()];
        let mut new = Vec::new();
        loop {
            let purge_at = self.purge.as_ref().map(|(at, _)| *at);
            tokio::select! {
                biased;
                () = sleep_until(purge_at.unwrap_or_else(Instant::now)), if purge_at.is_some() => self.purge().await,
                count = received.recv_many(&mut new, usize::MAX) => if count == 0 { return },
                () = std::future::ready(()), if shared.len() + accounts.len() > 0 => {}
            }
            for request in new.drain(..) {
                if request.0.name.starts_with('#') { &mut accounts } else { &mut shared }.push_back(request);
            }
            let waiting = std::iter::from_fn(|| shared.pop_front().or_else(|| accounts.pop_front()));
            self.make_trip(waiting.filter(|(_, to)| !to.is_closed()).take(PER_TRIP).collect()).await;
        }
    }

    async fn make_trip(&mut self, mut trip: Vec<Request>) {
        // Replicas lock the rows briefly all the time, so locks are sought only after a timeout.
        if trip.iter().any(|(wanted, _)| self.locked.contains(&wanted.name)) {
            self.refuse_locked(&mut trip, false).await;
        }
        let mut sent = self.send(&mut trip).await;
        if sent.as_ref().is_err_and(|error| error.class == ErrorClass::Retry) {
            self.refuse_locked(&mut trip, true).await;
            sent = self.send(&mut trip).await;
        }
        if let Err(error) = sent {
            trip.into_iter().for_each(|(_, to)| drop(to.send(Err(error.to_string()))));
        }
    }

    /// Answers the requests, unless it fails.
    async fn send(&mut self, trip: &mut Vec<Request>) -> Result<(), StoreError> {
        if trip.is_empty() {
            return Ok(());
        }
        let (wanted, asked) = (Vec::from_iter(trip.iter().map(|(wanted, _)| wanted.clone())), Instant::now());
        let ends =
            self.store.reserve_rates(&wanted).await.inspect_err(|it| self.observers.emit(it.signal()))?;
        let answered = Instant::now();
        for ((_, to), ends_in) in trip.drain(..).zip(ends) {
            to.send(Ok(Reserved { ends_in, asked, answered })).ok();
        }
        self.purge.get_or_insert((answered + PURGE_PAUSES.0, String::new()));
        Ok(())
    }

    /// Fails the requests whose rows are locked: among `all`, or among those that were locked before.
    async fn refuse_locked(&mut self, trip: &mut Vec<Request>, all: bool) {
        let names = trip.iter().map(|(wanted, _)| &wanted.name);
        let names = Vec::from_iter(names.filter(|name| all || self.locked.contains(*name)).cloned());
        if let Ok(locked) = self.store.locked_rates(&names).await {
            self.locked.retain(|name| !names.contains(name));
            self.locked.extend(locked);
        }
        for (_, to) in trip.extract_if(.., |(wanted, _)| self.locked.contains(&wanted.name)) {
            to.send(Err(LOCKED.to_owned())).ok();
        }
    }

    /// A failure, such as a missing privilege, only leaves the rows until the next purge.
    async fn purge(&mut self) {
        let after = self.purge.take().unwrap_or((Instant::now(), String::new())).1;
        self.purge = Some(match self.store.purge_rates(&after).await {
            Ok(Some(last)) => (Instant::now() + PURGE_PAUSES.0, last),
            Ok(None) | Err(_) => (Instant::now() + PURGE_PAUSES.1, String::new()),
        });
    }
}
