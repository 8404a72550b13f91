//! The suspects among the claims. A crash counts against all that are held, so there are few at first, and only one if
//! that crash would fail it.

use std::collections::BTreeSet;

use crate::{
    model::record::RecordId,
    rules::claim::{company_below, suspects_at_once},
    store::Source,
};

pub(super) struct Suspects {
    /// The crashes at which a suspect fails.
    pub(super) max_crashes: u32,
    held: BTreeSet<RecordId>,
    /// Whether the one that is held allows no others.
    is_alone: bool,
    /// The suspects whose claims have ended since a search last found none.
    cleared: usize,
}

impl Suspects {
    pub(super) fn new(max_crashes: u32) -> Self {
        Self { max_crashes, held: BTreeSet::new(), is_alone: false, cleared: 0 }
    }

    /// Where further suspects may be claimed from now, if any may.
    pub(super) fn source(&self, allows_last_try: bool) -> Option<Source> {
        match self.held.is_empty() && allows_last_try {
            true => Some(Source::Suspect),
            false if self.is_alone || self.room() == 0 => None,
            false => Some(Source::SuspectsBelow(company_below(self.max_crashes))),
        }
    }

    pub(super) fn room(&self) -> usize {
        suspects_at_once(self.cleared).saturating_sub(self.held.len())
    }

    /// Takes the result of a claim. `run_out` is the count of a single suspect, including the lease that it has replaced.
    /// Returns whether others may join it.
    pub(super) fn claimed(
        &mut self,
        source: Source,
        ids: impl Iterator<Item = RecordId>,
        run_out: u32,
    ) -> bool {
        if matches!(source, Source::Suspect | Source::SuspectsBelow(_)) {
            self.held.extend(ids);
        }
        if source != Source::Suspect {
            return false;
        }
        self.is_alone = run_out > company_below(self.max_crashes);
        self.cleared *= usize::from(!self.held.is_empty());
        !self.held.is_empty() && !self.is_alone
    }

    /// A claim has ended. Returns whether it was a suspect's.
    pub(super) fn end(&mut self, id: RecordId) -> bool {
        let was_held = !self.held.is_empty() && self.held.remove(&id);
        self.cleared += usize::from(was_held);
        was_held
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }
}
