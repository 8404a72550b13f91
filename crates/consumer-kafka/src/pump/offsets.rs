//! Offsets that move without a finished message: back, or past transaction markers.

use rdkafka::consumer::Consumer;
use tokio::time::Instant;

use super::Pump;
use crate::{
    partition::Partition,
    source::{Place, Progress},
};

impl Pump {
    /// Stores the next offset of a partition for the next commit.
    pub(super) fn store(&mut self, place: &Place, next: i64) {
        self.finished.insert(place.clone(), next);
        // The client refuses it if the partition belongs to another consumer by now.
        let _ = self.source.client.store_offset(&place.0, place.1, next - 1);
    }

    /// The partition starts again at this offset.
    pub(super) fn rewind(&mut self, place: &Place, offset: i64) {
        tracing::warn!(
            target: "keylane_consumer", topic = &*place.0, partition = place.1, offset,
            "offsets went back: the topic was recreated or truncated"
        );
        self.partition_at(place).rewind();
        self.store(place, offset);
        self.source.client.context().ledger.force(place.clone(), offset);
        self.throttle(place);
    }

    /// Publishes a report of the client. Transaction markers and aborted messages take offsets but never arrive, so
    /// a partition with nothing unfinished moves on to the client's position.
    pub(super) fn progress(&mut self, progress: Progress) {
        self.stalls.unreachable.update(progress.doubts, Instant::now());
        let mut lags = Vec::new();
        for (mut lag, end) in progress.lags {
            let place: Place = (lag.topic.as_str().into(), lag.partition);
            if !self.topics.contains(&place.0) {
                // Its position may be past messages that were dropped.
                self.leave_unread(&place);
            } else if let Some(&position) = progress.positions.get(&place)
                && self.partitions.get(&place).is_none_or(Partition::is_caught_up)
            {
                self.store(&place, position);
                lag.messages = (end - position).max(0);
            }
            // Only the leader knows where the partition ends by now.
            if !self.stalls.unreachable.contains(&place) {
                lags.push(lag);
            }
        }
        #[cfg(feature = "metrics")]
        crate::telemetry::export_lag(&self.config.group, &self.status.borrow().lags, &lags);
        self.status.send_modify(|status| (status.lags, status.ready) = (lags, progress.ready));
    }
}
