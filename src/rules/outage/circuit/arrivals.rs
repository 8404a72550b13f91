//! Which records have arrived since a circuit opened, and have yet to be tried. They are tried from the newest down.

use crate::model::record::RecordId;

/// How many probed records are remembered, so that they are not probed again while there are others.
pub(super) const REMEMBERED_PROBES: usize = 64;

/// Only a hint: a record that it misses, such as one that commits late, is left to the other probes.
#[derive(Debug)]
pub(super) struct Arrivals {
    /// Whether a search could find one.
    pub(super) are_expected: bool,
    /// The highest id that has failed or was refused.
    newest: RecordId,
    /// Records up to this id are backlog. `None` until the first search has shown where the backlog ends.
    backlog_ends: Option<RecordId>,
    /// The records above it that have failed.
    tried: Vec<RecordId>,
}

impl Default for Arrivals {
    fn default() -> Self {
        Self { are_expected: true, newest: RecordId::MIN, backlog_ends: None, tried: Vec::new() }
    }
}

impl Arrivals {
    pub(super) fn seen(&mut self, id: RecordId) {
        self.newest = self.newest.max(id);
    }

    pub(super) fn is_newest(&self, id: RecordId) -> bool {
        id > self.newest
    }

    /// Returns the id above which to search, and the records to leave out.
    pub(super) fn seek(&mut self) -> (RecordId, &[RecordId]) {
        self.are_expected = false;
        (self.backlog_ends.unwrap_or(self.newest), &self.tried)
    }

    /// Others may have arrived just before this one.
    pub(super) fn failed(&mut self, id: RecordId) {
        if self.backlog_ends.is_none() || self.tried.len() >= REMEMBERED_PROBES {
            return self.catch_up();
        }
        self.tried.push(id);
        self.are_expected = true;
    }

    /// All that has arrived so far counts as backlog.
    pub(super) fn catch_up(&mut self) {
        self.backlog_ends = Some(self.newest);
        self.tried.clear();
    }
}
