//! How many records fit into a fetch, given the limits of memory, the size of payloads and the [`FetchWindow`].

use std::{ops::Range, time::Duration};

use tokio::time::Instant;

use crate::{
    delivery::{config::DeliveryConfig, work::InMemory},
    rules::{
        fairness::handlers::bytes_per_place,
        fetch::window::{FetchWindow, Sample},
        pacing::{self, FetchLimits},
    },
};

/// If memory is full for a shorter time, it is only busy, and no lane is too slow. Also the least time
/// between two cuts.
pub(super) const BUSY_FOR: Duration = Duration::from_millis(20);

pub(super) struct Sizing {
    /// The limits while fetches have their initial size. Shares and reserves are parts of these.
    limits: FetchLimits,
    /// The size of a fetch of all partitions.
    window: FetchWindow,
    /// The places beyond `limits` that such fetches have filled. After the window has shrunk, they go only as their
    /// records do, so that the reserves remain available.
    surplus: usize,
    /// The end of the last fetch of all partitions during a backlog, the records in memory then, and its duration.
    last_fetch: Option<(Instant, usize, Duration)>,
    /// The writes that wait for the database, and the duration of the last settle.
    settling: (usize, Duration),
    /// Moving average of the payload bytes per record.
    mean_bytes: usize,
    /// Whether fetches of all partitions leave half of memory free, instead of a quarter.
    pub(super) leaves_half: bool,
}

impl Sizing {
    pub(super) fn new(config: &DeliveryConfig) -> Self {
        Self {
            limits: config.memory(),
            window: config.window(),
            surplus: 0,
            last_fetch: None,
            settling: (0, Duration::ZERO),
            mean_bytes: 1024,
            leaves_half: false,
        }
    }

    pub(super) fn limits(&self) -> FetchLimits {
        self.limits
    }

    /// A fetch has brought records with this mean payload, in bytes. An underestimate costs a repeated fetch, so
    /// the estimate rises at once and falls gradually.
    pub(super) fn brought(&mut self, mean_bytes: usize) {
        self.mean_bytes = mean_bytes.max((self.mean_bytes + mean_bytes) / 2);
    }

    /// Like [`Sizing::brought`], but the estimate does not fall.
    pub(super) fn brought_out_of_turn(&mut self, mean_bytes: usize) {
        self.mean_bytes = self.mean_bytes.max(mean_bytes);
    }

    pub(super) fn settling(&mut self, writes: usize, took: Duration) {
        self.settling = (writes, took);
    }

    /// A fetch of this many partitions has taken this time and left a backlog. `grown` runs from the records in
    /// memory before its admission to those after.
    pub(super) fn measured(&mut self, partitions: usize, took: Duration, grown: Range<usize>, now: Instant) {
        let took = took.max(self.settling.1);
        if let Some((ended, had, _)) = self.last_fetch.replace((now, grown.end, took)) {
            let settled = had.saturating_sub(grown.start);
            self.window.adjust(Sample { took, interval: now - ended, settled, partitions });
        }
    }

    /// The backlog has ended, a fetch has failed, or the handlers cannot keep up.
    pub(super) fn shrink(&mut self) {
        self.window.reset();
        self.last_fetch = None;
    }

    /// Gives up the surplus places that this many records in memory no longer fill.
    pub(super) fn follow(&mut self, records: usize) {
        let filled = records.saturating_sub(usable(self.limits.max_in_flight, 2));
        self.surplus = self.surplus.min(filled).max(self.window.surplus());
    }

    /// Whether most of this many records in memory only wait for their settle.
    pub(super) fn waits_for_database(&self, records: usize) -> bool {
        self.settling.0 * 2 > records
    }

    /// For how long memory may be full before a lane counts as slow. Larger fetches take longer to settle.
    pub(super) fn busy_for(&self) -> Duration {
        let is_grown = self.window.batch() > self.limits.batch_size || self.window.surplus() > 0;
        let took = self.last_fetch.filter(|_| is_grown).map_or(Duration::ZERO, |(.., took)| took);
        BUSY_FOR.max(took * 3)
    }

    /// How many records fit into a fetch of all partitions, with these records and payload bytes in memory.
    pub(super) fn of_all(&self, in_memory: InMemory) -> usize {
        let kept = if self.leaves_half { 4 } else { 2 };
        self.fitting(self.window.batch(), kept, self.window.surplus(), in_memory)
    }

    /// How many of `wanted` records fit, if this many eighths of memory are to stay free.
    pub(super) fn of_part(&self, wanted: usize, kept: usize, in_memory: InMemory) -> usize {
        self.fitting(wanted, kept, self.surplus, in_memory)
    }

    /// The places of memory that are free, by records and by bytes.
    pub(super) fn free_places(&self, in_memory: InMemory) -> usize {
        let by_records = (self.limits.max_in_flight + self.surplus).saturating_sub(in_memory.records);
        let free_bytes = self.limits.max_in_flight_bytes.saturating_sub(in_memory.bytes);
        by_records.min(free_bytes / bytes_per_place(self.limits))
    }

    /// The byte limit of a fetch, with this many payload bytes in memory.
    pub(super) fn bytes(&self, in_memory: usize) -> usize {
        pacing::fetch_bytes(self.limits.max_in_flight_bytes, in_memory)
    }

    fn fitting(&self, batch_size: usize, kept: usize, surplus: usize, in_memory: InMemory) -> usize {
        let FetchLimits { max_in_flight, max_in_flight_bytes, .. } = self.limits;
        let limits = FetchLimits {
            batch_size,
            max_in_flight: usable(max_in_flight, kept) + surplus,
            max_in_flight_bytes: usable(max_in_flight_bytes, kept),
        };
        let at_once = pacing::fetch_records(max_in_flight_bytes, self.mean_bytes);
        pacing::fetch_size(limits, in_memory.records, in_memory.bytes, self.mean_bytes).min(at_once)
    }
}

/// What may be used of a limit if this many eighths are kept free.
fn usable(all: usize, kept: usize) -> usize {
    all - all / 8 * kept - all % 8 * kept / 8
}
