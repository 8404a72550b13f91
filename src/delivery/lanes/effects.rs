//! What the lanes need from the other stages. The dispatcher applies these effects after each event.

use std::time::Duration;

use crate::{
    delivery::{
        scope::{Keys, key_of},
        work::Write,
    },
    model::record::{Lane, RecordId},
    partition::PartitionSet,
    telemetry::Signal,
};

/// The effects since they were last taken.
#[derive(Default)]
pub(crate) struct Effects {
    /// Writes for the settler.
    pub(crate) writes: Vec<Write>,
    /// Signals for the observers.
    pub(crate) signals: Vec<Signal>,
    /// Records whose tracked calls have ended.
    pub(crate) tracks_ended: Vec<RecordId>,
    /// Pauses after which a record is due.
    pub(crate) due_in: Vec<Duration>,
    /// Whether to fetch due records now.
    pub(crate) due: bool,
    /// Whether there may be records that the last fetch has not seen.
    pub(crate) fetch: bool,
    /// Whether the database failed in a call, so that the next fetch waits.
    pub(crate) pause: bool,
    /// Partitions where a record below the watermark may be pending: one was requeued, or fetched and not
    /// admitted.
    pub(crate) missed: PartitionSet,
    /// Keys whose stops are to be read again.
    pub(crate) stops: Keys,
    /// Partitions with a released lane: they are fetched even if memory is full.
    pub(crate) released: PartitionSet,
}

impl Effects {
    /// This lane goes on, perhaps in steps: its row says how far.
    pub(super) fn read_stops_of(&mut self, lane: &Lane) {
        self.stops.insert(key_of(lane));
        self.released.insert(lane.partition);
        self.fetch = true;
    }
}
