//! Sends a batch in rounds, and finds the message that breaks a connection.

use std::{
    collections::HashSet,
    sync::{Mutex, MutexGuard, PoisonError},
};

use keylane::{Record, RecordId};
use keylane_message::Message;
use tokio::time::{Instant, timeout_at};

use crate::{
    batch::Batch,
    broker::{Broker, Connection, Outgoing},
    config::SinkConfig,
    error::SendError,
    pool::Pool,
};

/// When this many messages in a row find the broker unavailable on their own, the rest of the batch is not tried.
const LONE_OUTAGES: usize = 2;
/// The most records that are remembered to have broken a connection. One that is forgotten breaks another.
const MOST_ISOLATED: usize = 8192;

/// Without a message, the record is skipped.
pub(crate) type Written<'a> = Result<Option<Message<'a>>, SendError>;

pub(crate) struct Sender<B: Broker> {
    pub(crate) config: SinkConfig,
    pub(crate) pool: Pool<B>,
    /// The records that have lost a connection while they travelled alone. They no longer share a round.
    isolated: Mutex<HashSet<RecordId>>,
}

impl<B: Broker> Sender<B> {
    pub(crate) fn new(broker: B, config: SinkConfig) -> Self {
        Self { config, pool: Pool::new(broker), isolated: Mutex::default() }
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
            Err(error) => {
                records.iter().for_each(|record| blame_broker(record));
                return vec![Err(error); records.len()];
            }
        };
        let mut batch =
            Batch::new(records.iter().map(|record| (record.delivery.key.as_str(), record.payload.len())));
        let (end, mut lone_outages) = (Instant::now() + self.config.timeout, 0);
        while Instant::now() < end
            && let Some(round) = batch.next_round()
        {
            let (indices, messages) = self.prepare(&mut batch, &round, records, &write);
            if messages.is_empty() {
                continue;
            }
            if !connection.is_open() {
                let reconnected = timeout_at(end, self.pool.take(&self.config)).await;
                match reconnected.unwrap_or(Err(SendError::TimedOut)) {
                    Ok(new) => connection = new,
                    Err(error) => {
                        indices.iter().for_each(|index| batch.settle(*index, Err(error.clone()), true));
                        let unsent = indices.into_iter().chain(batch.abandon(&error));
                        unsent.for_each(|index| blame_broker(records[index]));
                        return batch.results;
                    }
                }
            }
            let results = self.publish(&mut connection, &messages).await;
            let (is_lost, has_timed_out) =
                (!connection.is_open(), results.contains(&Err(SendError::TimedOut)));
            let lone_outage = match &results[..] {
                [Err(SendError::Unavailable(cause) | SendError::ClosesConnection(cause))] if is_lost => {
                    Some(SendError::Unavailable(cause.clone()))
                }
                _ => None,
            };
            self.settle(&mut batch, (&indices, &messages), results, is_lost);
            if has_timed_out {
                return batch.results;
            }
            lone_outages = if lone_outage.is_some() { lone_outages + 1 } else { 0 };
            if let Some(error) = lone_outage.filter(|_| lone_outages == LONE_OUTAGES) {
                batch.abandon(&error).into_iter().for_each(|index| blame_broker(records[index]));
            }
        }
        if connection.is_open() {
            self.pool.put(connection);
        }
        batch.results
    }

    /// Publishes a round within one timeout. A lone message that loses its connection is suspected only if it breaks a new
    /// one too, because the broker may just have failed.
    async fn publish(
        &self,
        connection: &mut B::Connection,
        messages: &[Outgoing<'_>],
    ) -> Vec<Result<(), SendError>> {
        let deadline = Instant::now() + self.config.timeout;
        let results = connection.publish(messages, deadline).await;
        if connection.is_open() || !matches!(results[..], [Err(SendError::Unavailable(_))]) {
            return results;
        }
        match timeout_at(deadline, self.pool.connect(&self.config)).await.unwrap_or(Err(SendError::TimedOut))
        {
            Ok(new) => *connection = new,
            Err(error) => return vec![Err(error)],
        }
        match &connection.publish(messages, deadline).await[..] {
            [Err(SendError::Unavailable(cause))] if !connection.is_open() => {
                vec![Err(SendError::ClosesConnection(cause.clone()))]
            }
            results => results.to_vec(),
        }
    }

    /// Writes the messages of a round, and settles the records that have none. Also returns their positions in the batch.
    fn prepare<'a>(
        &self,
        batch: &mut Batch,
        round: &[usize],
        records: &[&'a Record],
        write: &impl Fn(usize) -> Written<'a>,
    ) -> (Vec<usize>, Vec<Outgoing<'a>>) {
        let (mut indices, mut messages) = (Vec::new(), Vec::new());
        for &index in round {
            if round.len() > 1 && self.isolated().contains(&records[index].delivery.id) {
                batch.isolate(index);
                continue;
            }
            match write(index).and_then(|message| message.map(checked::<B>).transpose()) {
                Ok(Some(message)) => {
                    indices.push(index);
                    messages.push(Outgoing::new(records[index], message));
                }
                ended => batch.settle(index, ended.map(drop), true),
            }
        }
        (indices, messages)
    }

    fn settle(
        &self,
        batch: &mut Batch,
        (indices, messages): (&[usize], &[Outgoing<'_>]),
        results: Vec<Result<(), SendError>>,
        is_lost: bool,
    ) {
        let (alone, mut isolated) = (indices.len() == 1, self.isolated());
        for ((index, Outgoing { record, .. }), mut result) in indices.iter().zip(messages).zip(results) {
            match &result {
                Ok(()) if alone => drop(isolated.remove(&record.delivery.id)),
                Err(SendError::Unavailable(_)) if is_lost && !alone => result = Err(SendError::Ambiguous),
                Err(SendError::Unavailable(_) | SendError::ClosesConnection(_) | SendError::Ambiguous)
                    if is_lost && alone =>
                {
                    if isolated.len() >= MOST_ISOLATED {
                        isolated.clear();
                    }
                    isolated.insert(record.delivery.id);
                    blame_broker(record);
                }
                Err(SendError::NotPermitted(_)) => blame_broker(record),
                _ => {}
            }
            batch.settle(*index, result, alone);
        }
    }

    fn isolated(&self) -> MutexGuard<'_, HashSet<RecordId>> {
        self.isolated.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A failure of the connection belongs to all destinations.
fn blame_broker(record: &Record) {
    // The unnamed destination is always admitted.
    let _ = record.delivery.sends_to("");
}

fn checked<B: Broker>(message: Message<'_>) -> Result<Message<'_>, SendError> {
    let headers = || message.headers.iter().try_for_each(|(name, value)| B::check_header(name, value));
    B::check_target(&message.target).and_then(|()| headers()).map_err(SendError::Rejected)?;
    Ok(message)
}
