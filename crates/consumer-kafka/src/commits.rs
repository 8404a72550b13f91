//! Commits: one at a time, from a thread of their own.
//!
//! librdkafka keeps a commit that the brokers cannot take yet and sends it again later, with its old offsets. A later
//! commit may have succeeded by then, and is taken back. So no commit begins before the one before it has ended.

mod ledger;

use std::{
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{CommitMode, Consumer},
    error::{KafkaResult, RDKafkaErrorCode as Code},
};
use tokio::time::Instant;

pub(crate) use self::ledger::Ledger;
use crate::source::{Client, Place};

/// The pause between two commits of what is finished.
const COMMIT_EVERY: Duration = Duration::from_secs(1);
/// How long a commit is tried that the brokers cannot take now, and the pause between two tries. One try may take the
/// session timeout.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);
const COMMIT_PAUSE: Duration = Duration::from_millis(200);

/// Only the holder of the guard may commit.
#[derive(Default)]
pub(crate) struct Turn(Mutex<()>);

impl Turn {
    fn take(&self) -> MutexGuard<'_, ()> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The thread of one client. A client that forgets its brokers may never return from a commit, so its successor needs
/// another thread.
pub(crate) struct Commits {
    /// A message ends the thread. So does dropping this, but with a last commit.
    ends: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl Commits {
    pub(crate) fn start(client: Arc<Client>) -> io::Result<Self> {
        let (ends, ended) = mpsc::channel();
        let commits = move || {
            let mut fails = false;
            loop {
                match ended.recv_timeout(COMMIT_EVERY) {
                    Ok(()) => return,
                    Err(RecvTimeoutError::Disconnected) => break,
                    Err(RecvTimeoutError::Timeout) => {}
                }
                client.context().ends.refresh(&client);
                client.context().denials.refresh(&client);
                let _turn = client.context().turn.take();
                let failed = commit_stored(&client).err();
                let failed = failed.filter(|error| error.rdkafka_error_code() != Some(Code::NoOffset));
                // One line for an outage.
                if let Some(error) = failed.as_ref().filter(|_| !fails) {
                    tracing::warn!(
                        target: "keylane_consumer", %error, "offsets were not committed: retrying every second"
                    );
                }
                fails = failed.is_some();
            }
            patiently(&client, || commit_stored(&client));
        };
        let thread = thread::Builder::new().name("kafka-commits".to_owned()).spawn(commits)?;
        Ok(Self { ends, thread })
    }

    /// Lets the thread close a client that has been replaced, without waiting for it.
    pub(crate) fn abandon(self) {
        let _ = self.ends.send(());
    }

    /// Commits what is finished, and ends the thread.
    pub(crate) fn end(self) {
        drop(self.ends);
        let _ = self.thread.join();
    }
}

fn commit_stored(client: &Client) -> KafkaResult<()> {
    let ledger = &client.context().ledger;
    let incomplete = ledger.review(client);
    ledger.commit_forced(client);
    client.commit_consumer_state(CommitMode::Sync)?;
    if incomplete {
        // It may have been the first commit of a partition.
        ledger.review(client);
    }
    Ok(())
}

/// Waits for the calls in flight in revoked partitions, and commits their finished messages.
pub(crate) fn release(client: &Client, places: Vec<(String, i32)>, lost: bool) {
    let context = client.context();
    if !lost {
        // The deletion of their topic may be why they are revoked.
        let _turn = context.turn.take();
        context.ledger.review(client);
        context.ledger.commit_forced(client);
    }
    let finished = context.hand_over(places.clone(), lost);
    context.ledger.forget(&places);
    if let Some(finished) = finished.filter(|_| !lost) {
        commit(client, finished);
    }
}

fn list_of(finished: impl IntoIterator<Item = (Place, i64)>) -> TopicPartitionList {
    let mut offsets = TopicPartitionList::new();
    for ((topic, partition), next) in finished {
        // It fails only for an invalid offset.
        let _ = offsets.add_partition_offset(&topic, partition, Offset::Offset(next));
    }
    offsets
}

/// Commits these offsets and waits for the broker.
pub(crate) fn commit(client: &Client, finished: Vec<(Place, i64)>) {
    let offsets = list_of(finished);
    if offsets.count() > 0 {
        patiently(client, || client.commit(&offsets, CommitMode::Sync));
    }
}

/// Repeats a commit while the brokers cannot take it: a broker that has just started loads its offsets first.
fn patiently(client: &Client, commit: impl Fn() -> KafkaResult<()>) {
    let (_turn, began) = (client.context().turn.take(), Instant::now());
    while let Err(error) = commit() {
        match error.rdkafka_error_code() {
            Some(Code::NoOffset) => return,
            Some(code) if passes(code) && began.elapsed() < COMMIT_WITHIN => {
                thread::park_timeout(COMMIT_PAUSE)
            }
            _ => {
                tracing::warn!(
                    target: "keylane_consumer", %error, "offsets were not committed: their messages will be redelivered"
                );
                return;
            }
        }
    }
}

/// Whether the error ends by itself. A partition that has gone to another consumer does not come back.
fn passes(code: Code) -> bool {
    matches!(
        code,
        Code::CoordinatorLoadInProgress
            | Code::CoordinatorNotAvailable
            | Code::NotCoordinator
            | Code::WaitingForCoordinator
            | Code::BrokerTransportFailure
            | Code::AllBrokersDown
            | Code::NetworkException
            | Code::OperationTimedOut
            | Code::RequestTimedOut
            | Code::TimedOutQueue
    )
}
