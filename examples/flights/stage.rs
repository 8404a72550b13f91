//! The producing side: the tables, and the transactions in which flights are scheduled.

use std::{cell::Cell, collections::HashSet, path::Path, time::Duration};

use futures::future::try_join_all;
use keylane::{Outbox, ScheduleError, Scheduled, TransactionError, database::ErrorClass, sqlx};
use keylane_checker::{Journal, What};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::{
    database::{Owner, Place, create},
    flights::{Flight, Late, OnTime},
    ledger, settings,
};

/// Flights that are scheduled in a second: the week passes in about 20 s.
const FLIGHTS_PER_SECOND: u32 = 320;
/// The time between the transactions of a writer. SQLite has one write lock, which the replicas need too.
const PAUSE: Duration = Duration::from_millis(100);

/// Why a flight could not be written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    #[error("the business row could not be inserted")]
    Row(#[from] sqlx::Error),
    #[error("the event could not be scheduled")]
    Event(#[from] ScheduleError),
    #[error("the ledger cannot be written")]
    Ledger(#[from] std::io::Error),
}

/// The tables of one run, and the outbox of a process that schedules and handles nothing.
pub(crate) struct Stage<DB: Place> {
    pool: DB::Pool,
    outbox: Outbox<DB>,
    prefix: String,
    scheduled: Cell<usize>,
    ledger: Journal,
}

impl<DB: Place> Stage<DB> {
    pub(crate) async fn set_up(
        url: &str,
        prefix: &str,
        dir: &Path,
    ) -> Result<Self, Box<dyn std::error::Error>> {
        let connected = DB::connect(url).await;
        let pool = connected.map_err(|error| format!("{} could not be opened: {error}", DB::TITLE))?;
        let outbox = Outbox::builder(pool.clone()).config(settings::of(prefix, 0)).build().await?;
        outbox.migrate().await?;
        create::<DB>(&pool, prefix).await?;
        Ok(Self {
            pool,
            outbox,
            prefix: prefix.to_owned(),
            scheduled: Cell::new(0),
            ledger: Journal::open(&ledger::file_of(dir, 0), "producer", ledger::now)?,
        })
    }

    /// Writes all flights at a steady rate, by several writers at once; those of one aircraft by one.
    pub(crate) async fn schedule(&self, flights: &[Flight]) -> Result<(), TransactionError<WriteError>> {
        let start = Instant::now();
        try_join_all((0..DB::WRITERS).map(|writer| self.write(flights, writer, start))).await.map(drop)
    }

    /// Each transaction takes the flights that have become due, so a slow disk makes the transactions larger, not the week longer.
    async fn write(
        &self,
        flights: &[Flight],
        writer: u64,
        start: Instant,
    ) -> Result<(), TransactionError<WriteError>> {
        let mut waiting =
            flights.iter().filter(|flight| flight.aircraft_hash() % DB::WRITERS == writer).peekable();
        while waiting.peek().is_some() {
            sleep(PAUSE).await;
            let due = (start.elapsed() * FLIGHTS_PER_SECOND).as_secs() as usize;
            let mut aircraft = HashSet::new();
            let mut fits = |flight: &&Flight| flight.row <= due && aircraft.insert(flight.aircraft());
            let batch = Vec::from_iter(std::iter::from_fn(|| waiting.next_if(&mut fits)));
            if !batch.is_empty() {
                while let Err(error) = self.depart(&batch).await {
                    // On an overloaded machine, the replicas can keep SQLite's write lock beyond the busy timeout.
                    if !matches!(&error, TransactionError::Begin(cause) if cause.class == ErrorClass::Retry) {
                        return Err(error);
                    }
                }
                self.scheduled.set(self.scheduled.get() + batch.len());
            }
        }
        Ok(())
    }

    /// One transaction: the business rows and their events, all or none. The flights are of different aircraft, so
    /// their order does not matter, and each event type takes one statement.
    async fn depart(&self, flights: &[&Flight]) -> Result<(), TransactionError<WriteError>> {
        let tx = flights.first().map_or(0, |flight| flight.row as u64);
        let work = async |conn: &mut DB::Connection| {
            DB::insert_flights(conn, &self.prefix, flights).await?;
            let (on_time, late): (Vec<_>, Vec<_>) =
                flights.iter().copied().partition(|flight| flight.is_on_time());
            let events = Vec::from_iter(on_time.iter().copied().map(OnTime::from));
            self.enter_events(tx, "on-time", &on_time, self.outbox.schedule_all(conn, &events).await?)?;
            let events = Vec::from_iter(late.iter().copied().map(Late::from));
            self.enter_events(tx, "late", &late, self.outbox.schedule_all(conn, &events).await?)?;
            Ok(self.enter(What::Committing { tx })?)
        };
        self.outbox.transaction(work).await?;
        self.enter(What::Committed { tx }).map_err(|error| TransactionError::Work(error.into()))
    }

    fn enter_events(
        &self,
        tx: u64,
        handler: &str,
        flights: &[&Flight],
        events: Vec<Scheduled>,
    ) -> std::io::Result<()> {
        flights.iter().zip(events).try_for_each(|(flight, scheduled)| {
            let (call, event, key) = (flight.row as u64, scheduled.event_id, flight.aircraft());
            self.enter(What::Scheduling {
                call,
                tx,
                event,
                key,
                handlers: vec![handler.to_owned()],
                delayed: false,
            })
        })
    }

    /// Appends to the ledger of the producer.
    pub(crate) fn enter(&self, what: What) -> std::io::Result<()> {
        self.ledger.tell(what)
    }

    /// Flights scheduled so far.
    pub(crate) fn scheduled(&self) -> usize {
        self.scheduled.get()
    }

    /// Who owns each partition.
    pub(crate) async fn owners(&self) -> Result<Vec<Option<Owner>>, sqlx::Error> {
        DB::owners(&self.pool, &self.prefix).await
    }

    /// The events whose records are still in the outbox.
    pub(crate) async fn remaining(&self) -> Result<HashSet<Uuid>, sqlx::Error> {
        Ok(DB::events(&self.pool, &self.prefix).await?.into_iter().collect())
    }

    /// Removes all tables of this run.
    pub(crate) async fn tear_down(&self) -> Result<(), sqlx::Error> {
        DB::remove(&self.pool, &self.prefix).await
    }
}
