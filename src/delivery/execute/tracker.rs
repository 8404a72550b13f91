//! Writes the starts and ends of tracked calls in batches: all that were requested during the previous write.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::{mpsc, oneshot};

use crate::{
    delivery::ERROR_PAUSE,
    model::{instance::InstanceId, record::RecordId},
    partition::Partition,
    store::Store,
    support::wake::unhindered,
    telemetry::Observers,
};

/// The most requests per write.
const BATCH: usize = 1_000;

enum Request {
    /// The sender is dropped if the write fails.
    Begin(RecordId, Partition, oneshot::Sender<()>),
    End(RecordId),
}

/// The queue of the writing task, which ends with the last clone. Each run has at most two requests in it.
#[derive(Clone)]
pub(super) struct Tracker(mpsc::UnboundedSender<Request>);

impl Tracker {
    pub(super) fn start(store: Arc<dyn Store>, me: InstanceId, observers: Observers) -> Self {
        let (sender, requests) = mpsc::unbounded_channel();
        tokio::spawn(unhindered(write(requests, store, me, observers)));
        Self(sender)
    }

    /// Returns whether the start of the call is durable.
    pub(super) async fn begin(&self, record: RecordId, partition: Partition) -> bool {
        let (sender, written) = oneshot::channel();
        self.0.send(Request::Begin(record, partition, sender)).is_ok() && written.await.is_ok()
    }

    pub(super) fn end(&self, record: RecordId) {
        // The task is gone only while the runtime shuts down.
        let _ = self.0.send(Request::End(record));
    }
}

async fn write(
    mut requests: mpsc::UnboundedReceiver<Request>,
    store: Arc<dyn Store>,
    me: InstanceId,
    observers: Observers,
) {
    let (mut batch, mut ended) = (Vec::new(), Vec::new());
    while !requests.is_closed() {
        if ended.is_empty() || !requests.is_empty() {
            requests.recv_many(&mut batch, BATCH).await;
        }
        let mut waiting = BTreeMap::new();
        for request in batch.drain(..) {
            match request {
                Request::Begin(_, _, cancelled) if cancelled.is_closed() => {}
                Request::Begin(id, partition, sender) => drop(waiting.insert((id, partition), sender)),
                Request::End(id) => ended.push(id),
            }
        }
        if ended.is_empty() && waiting.is_empty() {
            continue;
        }
        match store.track_calls(me, &ended, &Vec::from_iter(waiting.keys().copied())).await {
            Ok(()) => {
                ended.clear();
                waiting.into_values().for_each(|sender| sender.send(()).unwrap_or_default());
            }
            // The ends are kept, or the next crash would count against calls that have returned. The runs go back
            // untried and are ready again at once, so they wait here first.
            Err(error) => {
                observers.emit(error.signal());
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
    }
}
