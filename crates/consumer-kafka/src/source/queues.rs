//! One queue per partition. A partition is paused by not reading its queue: the client's own pause discards what it has
//! fetched, and fetches it again later.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use rdkafka::{
    Message as _,
    consumer::{Consumer, base_consumer::PartitionQueue},
    error::KafkaResult,
    message::OwnedMessage,
};
use tokio::{runtime::Handle, sync::Semaphore};

use super::{Client, Context, Event, Place, lock};

/// The most messages of one partition in a row.
const TURN: usize = 32;
/// The most payload bytes on their way to the task, unless one message is larger. They still arrive after a pause.
const IN_TRANSIT: usize = 256 * 1024;

pub(super) type Paused = Arc<Mutex<HashSet<Place>>>;

/// A partition was assigned with this queue, or revoked.
pub(super) type Change = (Place, Option<PartitionQueue<Context>>);

pub(super) struct Queues {
    queues: HashMap<Place, PartitionQueue<Context>>,
    in_transit: Arc<Semaphore>,
    runtime: Handle,
}

impl Queues {
    pub(super) fn new(runtime: &Handle) -> Self {
        Self {
            queues: HashMap::new(),
            in_transit: Arc::new(Semaphore::new(IN_TRANSIT)),
            runtime: runtime.clone(),
        }
    }

    /// Takes over the changes of a rebalance. A queue keeps its client alive, so it must not stay in the context.
    pub(super) fn update(&mut self, client: &Client) {
        let changes = std::mem::take(&mut *lock(&client.context().changes));
        for (place, queue) in changes {
            let before = self.queues.remove(&place);
            let Some(mut queue) = queue else {
                // The messages of a revoked partition are outdated, and a poll frees them.
                before.inspect(|queue| drop(queue.poll(Duration::ZERO)));
                continue;
            };
            // Both handles are of one native queue, and dropping either removes its callback.
            drop(before);
            let reader = thread::current();
            queue.set_nonempty_callback(move || reader.unpark());
            self.queues.insert(place, queue);
        }
    }

    /// Gives each partition that is not paused one turn. Returns whether any had a message.
    pub(super) fn forward(&self, client: &Client, paused: &Paused) -> KafkaResult<bool> {
        let mut result = Ok(false);
        for (place, queue) in &self.queues {
            let is_paused = || lock(paused).contains(place);
            for polled in (0..TURN).take_while(|_| !is_paused()).map_while(|_| queue.poll(Duration::ZERO)) {
                if let Err(error) = &polled {
                    client.context().denials.fetch_failed(place, error);
                }
                let sent = polled.map(|message| self.send(client.context(), message.detach()));
                result = result.and(sent).map(|()| true);
            }
        }
        result
    }

    fn send(&self, context: &Context, message: OwnedMessage) {
        let bytes = message.payload().map_or(0, <[u8]>::len).min(IN_TRANSIT);
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                Ok(permit) = Arc::clone(&self.in_transit).acquire_many_owned(bytes as u32) => {
                    let _ = context.events.send(Event::Message(message, permit)).await;
                }
                () = context.events.closed() => {}
            }
        });
    }
}
