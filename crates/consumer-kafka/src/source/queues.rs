//! One queue per partition. A partition is paused by not reading its queue: the client's own pause discards what it has
//! fetched, and fetches it again later.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use rdkafka::{
    consumer::{Consumer, base_consumer::PartitionQueue},
    error::KafkaResult,
};

use super::{Client, Context, Event, Place, lock};

/// The most messages of one partition in a row.
const TURN: usize = 32;

pub(super) type Paused = Arc<Mutex<HashSet<Place>>>;

/// A partition was assigned with this queue, or revoked.
pub(super) type Change = (Place, Option<PartitionQueue<Context>>);

#[derive(Default)]
pub(super) struct Queues(HashMap<Place, PartitionQueue<Context>>);

impl Queues {
    /// Takes over the changes of a rebalance. A queue keeps its client alive, so it must not stay in the context.
    pub(super) fn update(&mut self, client: &Client) {
        let changes = std::mem::take(&mut *lock(&client.context().changes));
        for (place, queue) in changes {
            let before = self.0.remove(&place);
            let Some(mut queue) = queue else {
                // The messages of a revoked partition are outdated, and a poll frees them.
                before.inspect(|queue| drop(queue.poll(Duration::ZERO)));
                continue;
            };
            // Both handles are of one native queue, and dropping either removes its callback.
            drop(before);
            let reader = thread::current();
            queue.set_nonempty_callback(move || reader.unpark());
            self.0.insert(place, queue);
        }
    }

    /// Gives each partition that is not paused one turn. Returns whether any had a message.
    pub(super) fn forward(&self, client: &Client, paused: &Paused) -> KafkaResult<bool> {
        let mut result = Ok(false);
        for (place, queue) in &self.0 {
            let is_paused = || lock(paused).contains(place);
            for polled in (0..TURN).take_while(|_| !is_paused()).map_while(|_| queue.poll(Duration::ZERO)) {
                let sent = polled.map(|message| client.context().send(Event::Message(message.detach())));
                result = result.and(sent).map(|()| true);
            }
        }
        result
    }
}
