//! The workers of every database. They share no connection, buffer or client, so none can stall another.

use std::collections::BTreeMap;

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{sync::watch, task::JoinSet};

use super::{
    database::Opened,
    workers::{Ended, InForce, Workers},
};

/// The current workers, for health.
pub(crate) type Watched = watch::Receiver<Vec<ShardHealth>>;

pub(crate) struct ShardHealth {
    /// The name of the shard and its label in metrics. `None` without `[relay.shards]`.
    pub(crate) names: Option<(String, String)>,
    pub(crate) workers: InForce,
}

#[derive(Default)]
pub(crate) struct Shards {
    serving: BTreeMap<Option<String>, Workers>,
    leaving: JoinSet<Ended>,
    watched: watch::Sender<Vec<ShardHealth>>,
}

impl Shards {
    pub(crate) fn health(&self) -> Watched {
        self.watched.subscribe()
    }

    /// Starts workers on these databases, and stops those of all others.
    pub(crate) fn begin(&mut self, databases: Vec<Opened>) {
        let mut previous = std::mem::take(&mut self.serving);
        let mut watched = Vec::new();
        for opened in databases {
            let name = opened.shard.clone();
            let mut workers = previous.remove(&name).unwrap_or_else(Workers::new);
            let label = opened.outbox.config().monitoring.name.clone();
            watched.push(ShardHealth { names: name.clone().zip(label), workers: workers.health() });
            workers.begin(opened);
            self.serving.insert(name, workers);
        }
        self.watched.send_replace(watched);
        previous.into_values().for_each(|workers| self.retire(workers));
    }

    /// Returns when workers have died or cannot start, or when all were drained. Cancel safe.
    pub(crate) async fn run(&mut self) -> Ended {
        loop {
            let mut running = FuturesUnordered::from_iter(
                self.serving.iter_mut().map(async |(name, workers)| (workers.run().await, name.clone())),
            );
            let (ended, name) = tokio::select! {
                Some(ended) = running.next() => ended,
                Some(_) = self.leaving.join_next() => continue,
                else => return Ended::Graceful,
            };
            drop(running);
            let workers = self.serving.remove(&name);
            workers.into_iter().for_each(|workers| self.retire(workers));
            if self.serving.is_empty() || matches!(ended, Ended::Died(_) | Ended::NotStarted(_)) {
                return ended;
            }
            tracing::warn!(target: "keylane_relay", shard = name, "shard drained; a reload starts it again");
            self.watched.send_modify(|shards| {
                shards.retain(|shard| shard.names.as_ref().map(|(name, _)| name) != name.as_ref());
            });
        }
    }

    /// Stops all workers concurrently.
    pub(crate) async fn stop(&mut self) -> Ended {
        std::mem::take(&mut self.serving).into_values().for_each(|workers| self.retire(workers));
        Ended::of_all(&mut self.leaving).await
    }

    fn retire(&mut self, mut workers: Workers) {
        self.leaving.spawn(async move { workers.stop().await });
    }
}
