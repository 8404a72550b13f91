//! Permits, which keep a partition from being handed over and say whether a call may start.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use super::{Ownership, Shared};
use crate::{model::instance::Generation, partition::Partition, rules::cluster::handover::bit};

/// The right to work on one record, as long as it lives.
pub(crate) struct Permit(Ticket);

impl Permit {
    /// The caller has counted it.
    pub(super) fn new(shared: Arc<Shared>, partition: Partition, generation: Generation) -> Self {
        Self(Ticket { shared, partition, generation, handler: None, is_discarded: None })
    }

    pub(crate) fn generation(&self) -> Generation {
        self.0.generation
    }

    /// The time on the clock, if a handler call may start now: the claim is the same, the partition is not
    /// draining, and the lease holds.
    pub(crate) fn starts_at(&self) -> Option<Duration> {
        self.0.is_callable().then(|| self.0.shared.trusted_now()).flatten()
    }

    /// Whether a handler call may start now.
    pub(crate) fn may_start(&self) -> bool {
        self.starts_at().is_some()
    }

    /// Whether work that has begun may go on: the claim is the same, draining or not, and the lease holds.
    pub(crate) fn may_go_on(&self) -> bool {
        self.0.is_owned() && !self.is_discarded() && self.0.shared.trusted_now().is_some()
    }

    /// Whether the claim is the same as when the permit was given, and the partition is not draining.
    pub(crate) fn is_current(&self) -> bool {
        self.0.is_current()
    }

    /// Whether the claim is the same as when the permit was given, draining or not.
    pub(crate) fn is_owned(&self) -> bool {
        self.0.is_owned()
    }

    /// Whether a call may start as far as its partition and its record are concerned.
    pub(crate) fn is_callable(&self) -> bool {
        self.0.is_callable()
    }

    /// Whether this worker is giving up its partition, or its handler in that partition.
    pub(crate) fn is_withdrawn(&self) -> bool {
        !self.0.is_current() || self.0.is_barred()
    }

    pub(crate) fn is_discarded(&self) -> bool {
        self.0.is_discarded()
    }

    pub(crate) fn for_handler(mut self, number: Option<usize>) -> Self {
        self.0.handler = number.map(|number| number as u8);
        self
    }

    /// Whether a handover keeps its handler from starting calls.
    pub(crate) fn is_barred(&self) -> bool {
        self.0.is_barred()
    }

    /// If only a handover keeps its fallback from starting, its handler stays barred until the partition has moved.
    pub(crate) fn skip_fallback(&self) {
        if let Some(handler) = self.0.handler.filter(|_| self.is_barred() && self.may_go_on()) {
            self.0.shared.slots[self.0.partition.index()].skipped.fetch_or(bit(handler.into()), SeqCst);
        }
    }

    /// How long another instance may have been waiting for its partition.
    pub(crate) fn wanted_for(&self) -> Duration {
        let since = self.0.shared.slots[self.0.partition.index()].wanted_since();
        since.map_or(Duration::ZERO, |since| self.0.shared.clock.now().saturating_sub(since))
    }

    /// The flag to set when its record has been discarded, or its claim is lost.
    pub(crate) fn discard_flag(&mut self) -> Weak<AtomicBool> {
        Arc::downgrade(self.0.is_discarded.get_or_insert_default())
    }

    /// A ticket that answers the same question later, without the right.
    pub(crate) fn ticket(&self) -> Ticket {
        self.0.clone()
    }

    /// A second permit for the same work. Unlike a new one it is granted during a drain, which still waits for the first.
    pub(crate) fn another(&self) -> Self {
        self.0.shared.permits[self.0.partition.index()].fetch_add(1, SeqCst);
        Self(self.0.clone())
    }
}

/// The claim of a permit. A ticket does not keep the partition from being handed over.
#[derive(Clone)]
pub(crate) struct Ticket {
    shared: Arc<Shared>,
    partition: Partition,
    generation: Generation,
    /// The number of the record's handler, as far as a handover tells handlers apart.
    handler: Option<u8>,
    /// `None` for a record that no repair can delete.
    is_discarded: Option<Arc<AtomicBool>>,
}

impl Ticket {
    /// Whether a handler call may start now, as [`Permit::may_start`] does.
    pub(crate) fn may_start(&self) -> bool {
        self.is_callable() && self.lease_holds()
    }

    pub(crate) fn lease_holds(&self) -> bool {
        self.shared.trusted_now().is_some()
    }

    /// Drains its partition.
    pub(crate) fn drain(&self) {
        if self.is_owned() {
            Ownership(Arc::clone(&self.shared)).drain([self.partition].into_iter().collect());
        }
    }

    /// Whether only the limit keeps calls from starting. The next check of the session lock lifts or enforces it.
    pub(crate) fn awaits_lock_check(&self) -> bool {
        self.shared.trusted_now().is_none() && self.shared.beating_now().is_some()
    }

    pub(crate) fn is_discarded(&self) -> bool {
        self.is_discarded.as_ref().is_some_and(|flag| flag.load(SeqCst))
    }

    fn is_callable(&self) -> bool {
        self.is_current() && !self.is_discarded() && !self.is_barred()
    }

    fn is_barred(&self) -> bool {
        let barred = self.shared.slots[self.partition.index()].barred.load(SeqCst);
        self.handler.is_some_and(|handler| barred & bit(handler.into()) != 0)
    }

    fn is_owned(&self) -> bool {
        self.shared.slots[self.partition.index()].generation.load(SeqCst) == self.generation.0
    }

    fn is_current(&self) -> bool {
        self.is_owned() && !self.shared.slots[self.partition.index()].draining.load(SeqCst)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Ticket { shared, partition, .. } = &self.0;
        let before = shared.permits[partition.index()].fetch_sub(1, SeqCst);
        if before == 1 && shared.slots[partition.index()].draining.load(SeqCst) {
            shared.returned.notify_one();
        }
    }
}
