//! Sends a batch in rounds, and finds the message that breaks a connection.

use std::{
    hash::{BuildHasher, RandomState},
    sync::{Mutex, MutexGuard, PoisonError},
};

use keylane::Record;
use keylane_message::{Binding, Message};
use tokio::time::{Instant, timeout_at};

use crate::{
    batch::Batch,
    broker::{Broker, Connection, Outgoing},
    config::SinkConfig,
    error::SendError,
    history::{History, Outlook, Parcel},
    pool::Pool,
};

/// When this many messages in a row find the broker unavailable on their own, the rest of the batch is not tried.
const LONE_OUTAGES: usize = 2;

/// A message with the position of its route, or `None` for a dead letter. Without a message, the record is skipped.
pub(crate) type Written<'a> = Result<Option<(Message<'a>, Option<usize>)>, SendError>;

pub(crate) struct Sender<B: Broker> {
    pub(crate) config: SinkConfig,
    pub(crate) pool: Pool<B>,
    history: Mutex<History>,
    hasher: RandomState,
}

/// A message in flight.
struct Flight {
    index: usize,
    parcel: Parcel,
    outlook: Outlook,
}

impl<B: Broker> Sender<B> {
    pub(crate) fn new(broker: B, config: SinkConfig) -> Self {
        Self { config, pool: Pool::new(broker), history: Mutex::default(), hasher: RandomState::new() }
    }

    /// Takes at most four timeouts: two to connect, one in which rounds begin, and one for the last round. `write` gives
    /// the message of the record at a position.
    pub(crate) async fn send<'a>(
        &self,
        records: &[&'a Record],
        write: impl Fn(usize) -> Written<'a>,
    ) -> Vec<Result<(), SendError>> {
        let mut connection = match self.pool.take(&self.config).await {
            Ok(connection) => connection,
            Err(error) => return vec![Err(error); records.len()],
        };
        let mut batch =
            Batch::new(records.iter().map(|record| (record.delivery.key.as_str(), record.payload.len())));
        let (end, mut lone_outages) = (Instant::now() + self.config.timeout, 0);
        while Instant::now() < end
            && let Some(round) = batch.next_round()
        {
            let (number, flights, messages) = self.prepare(&mut batch, &round, records, &write);
            if messages.is_empty() {
                continue;
            }
            if !connection.is_open() {
                let reconnected = timeout_at(end, self.pool.take(&self.config)).await;
                match reconnected.unwrap_or(Err(SendError::TimedOut)) {
                    Ok(new) => connection = new,
                    Err(error) => {
                        flights
                            .iter()
                            .for_each(|flight| batch.settle(flight.index, Err(error.clone()), true));
                        batch.abandon(&error);
                        return batch.results;
                    }
                }
            }
            let (results, is_lost) = self.publish(&mut connection, &flights, &messages).await;
            let has_timed_out = results.contains(&Err(SendError::TimedOut));
            let lone_outage = match &results[..] {
                [Err(error @ SendError::Unavailable(_))] if !flights[0].outlook.broker_is_up => {
                    Some(error.clone())
                }
                _ => None,
            };
            self.settle(&mut batch, number, &flights, results, is_lost);
            if has_timed_out {
                return batch.results;
            }
            lone_outages = if lone_outage.is_some() { lone_outages + 1 } else { 0 };
            if let Some(error) = lone_outage.filter(|_| lone_outages == LONE_OUTAGES) {
                batch.abandon(&error);
            }
        }
        if connection.is_open() {
            self.pool.put(connection);
        }
        batch.results
    }

    /// Publishes a round within one timeout. Also returns whether its messages may have broken the connection.
    ///
    /// The broker may have failed since it acknowledged other messages. So before a message is blamed for a lost
    /// connection, it must break a new one too.
    async fn publish(
        &self,
        connection: &mut B::Connection,
        flights: &[Flight],
        messages: &[Outgoing<'_>],
    ) -> (Vec<Result<(), SendError>>, bool) {
        let deadline = Instant::now() + self.config.timeout;
        let results = connection.publish(messages, deadline).await;
        let is_lost = !connection.is_open();
        let is_suspect = matches!(
            (flights, &results[..]),
            ([flight], [Err(SendError::Unavailable(_))]) if flight.outlook.broker_is_up
        );
        if !(is_lost && is_suspect) {
            return (results, is_lost);
        }
        match timeout_at(deadline, self.pool.connect(&self.config)).await.unwrap_or(Err(SendError::TimedOut))
        {
            Ok(new) => *connection = new,
            Err(error) => return (vec![Err(error)], false),
        }
        (connection.publish(messages, deadline).await, !connection.is_open())
    }

    /// Writes the messages of a round, and settles the records that have none.
    fn prepare<'a>(
        &self,
        batch: &mut Batch,
        round: &[usize],
        records: &[&'a Record],
        write: &impl Fn(usize) -> Written<'a>,
    ) -> (u64, Vec<Flight>, Vec<Outgoing<'a>>) {
        let mut written = Vec::with_capacity(round.len());
        for &index in round {
            match write(index).and_then(|message| message.map(checked::<B>).transpose()) {
                Ok(Some((message, route))) => {
                    written.push((index, self.parcel(records[index], &message, route), message))
                }
                ended => batch.settle(index, ended.map(drop), true),
            }
        }
        let (now, mut history) = (Instant::now(), self.history());
        let (mut flights, mut messages) = (Vec::new(), Vec::new());
        for (index, parcel, message) in written {
            let outlook = history.outlook(parcel, now);
            if outlook.is_isolated && round.len() > 1 {
                batch.isolate(index);
            } else {
                flights.push(Flight { index, parcel, outlook });
                messages.push(Outgoing::new(records[index], message));
            }
        }
        (history.begin_round(), flights, messages)
    }

    fn settle(
        &self,
        batch: &mut Batch,
        round: u64,
        flights: &[Flight],
        results: Vec<Result<(), SendError>>,
        is_lost: bool,
    ) {
        let (alone, now, mut history) = (flights.len() == 1, Instant::now(), self.history());
        for (flight, result) in flights.iter().zip(results) {
            let result = result.map_err(|error| {
                let broke_connection =
                    is_lost && matches!(error, SendError::Unavailable(_) | SendError::Ambiguous);
                let error = judge(error, flight.outlook, broke_connection, alone);
                history.failed(flight.parcel, broke_connection && alone, now);
                error
            });
            if result.is_ok() {
                history.acknowledged(flight.parcel, round);
            }
            batch.settle(flight.index, result, alone);
        }
    }

    fn parcel(&self, record: &Record, message: &Message<'_>, route: Option<usize>) -> Parcel {
        let routing_key = (B::BINDING == Binding::Amqp).then_some(&message.key);
        Parcel {
            record: self.hasher.hash_one((record.delivery.id, route.is_some())),
            route: route.map_or(u64::MAX, |position| position as u64),
            address: self.hasher.hash_one((&message.target, routing_key)),
        }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The error of a message, in the light of what happened to others.
fn judge(error: SendError, outlook: Outlook, broke_connection: bool, alone: bool) -> SendError {
    match error {
        _ if broke_connection && !alone => SendError::Ambiguous,
        SendError::Unavailable(cause) if broke_connection && outlook.broker_is_up => {
            SendError::Failed(format!("the connection closes on this message, but not on others: {cause}"))
        }
        SendError::Failed(cause) if outlook.target_is_down => {
            SendError::Unavailable(format!("{cause} (earlier messages were accepted)"))
        }
        other => other,
    }
}

fn checked<B: Broker>(
    written: (Message<'_>, Option<usize>),
) -> Result<(Message<'_>, Option<usize>), SendError> {
    let (message, _) = &written;
    let headers = || message.headers.iter().try_for_each(|(name, value)| B::check_header(name, value));
    B::check_target(&message.target).and_then(|()| headers()).map_err(SendError::Rejected)?;
    Ok(written)
}
