//! The callers that wait for keys to settle. They share one query per round, which one of them runs, so no task is needed.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::{Mutex as AsyncMutex, oneshot},
    time::{Instant, sleep_until},
};

use crate::{
    model::{name::Name, record::RecordId},
    store::{KeyState, Store, StoreError},
};

/// The most keys of one query.
const KEYS_PER_ROUND: usize = 500;
/// The pause after a round is as long as the round, and at least this.
const LEAST_PAUSE: Duration = Duration::from_millis(2);

/// The state of a key, and the highest id of any record at that moment.
type Answer = (KeyState, RecordId);
type Queue = VecDeque<(Name, oneshot::Sender<Answer>)>;

/// The waiters of one outbox.
#[derive(Default)]
pub(crate) struct Waiters {
    queue: Mutex<Queue>,
    /// When the next round may begin. Locked by the waiter that runs it.
    next_round: AsyncMutex<Option<Instant>>,
    /// The same for explanations, which take many statements for a single key.
    pub(crate) next_explanation: AsyncMutex<Option<Instant>>,
}

impl Waiters {
    /// The state of a key, from a query that begins after this call.
    pub(crate) async fn state_of(&self, key: &str, store: &dyn Store) -> Result<Answer, StoreError> {
        let mut answer = self.enqueue(key);
        loop {
            tokio::select! {
                biased;
                answered = &mut answer => match answered {
                    Ok(answer) => return Ok(answer),
                    // The round has failed, or its waiter was cancelled.
                    Err(_) => answer = self.enqueue(key),
                },
                mut next = self.next_round.lock() => {
                    if let Some(at) = next.filter(|at| *at > Instant::now()) {
                        sleep_until(at).await;
                    }
                    let began = Instant::now();
                    let ran = self.run_round(store).await;
                    *next = Some(Instant::now() + began.elapsed().max(LEAST_PAUSE));
                    ran?;
                }
            }
        }
    }

    async fn run_round(&self, store: &dyn Store) -> Result<(), StoreError> {
        let (keys, senders): (Vec<_>, Vec<_>) = {
            let mut queue = self.queue();
            std::iter::from_fn(|| queue.pop_front())
                .filter(|(_, to)| !to.is_closed())
                .take(KEYS_PER_ROUND)
                .unzip()
        };
        let states = store.key_states(&keys).await?;
        for (key, sender) in keys.iter().zip(senders) {
            // Its waiter may have given up.
            let _ = sender.send((states.keys.get(key).copied().unwrap_or_default(), states.last_id));
        }
        Ok(())
    }

    fn enqueue(&self, key: &str) -> oneshot::Receiver<Answer> {
        let (sender, receiver) = oneshot::channel();
        self.queue().push_back((key.into(), sender));
        receiver
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
