//! The handlers that are not called: those that an operator has paused, and those with an open circuit. Fetches and
//! claims leave their records out, and those in memory go back to the table.

use std::sync::Arc;

use super::circuits::Review;
use crate::{
    handler::{Entry, Registry},
    model::name::Name,
    state::vitals::Vitals,
    store::Handlers,
};

#[derive(Default)]
pub(super) struct Paused {
    /// The stored ids that an operator has paused, always of whole groups.
    by_operator: Vec<Name>,
    /// What the circuits asked for at their last review.
    pub(super) circuits: Review,
    /// The stored ids whose records are left out, for either reason.
    pub(super) ids: Vec<Name>,
    /// Those of them that this process has.
    pub(super) entries: Vec<Arc<Entry>>,
    /// The stored ids of which only due records are left out, because their open circuit defers the pending ones.
    deferred: Vec<Name>,
    /// The only ids that are read, if the records of unknown handlers share lanes that are left out. One of those would
    /// stop its lane ahead of the older records.
    only: Option<Vec<Name>>,
}

impl Paused {
    /// Takes the operator's pauses. Returns whether they have changed.
    pub(super) fn update(&mut self, vitals: &Vitals, registry: &Registry) -> bool {
        let ids = vitals.paused();
        let changed = ids != self.by_operator;
        if changed {
            self.by_operator = ids;
            self.combine(registry);
        }
        changed
    }

    /// Takes a review of the circuits. Returns whether one has opened or closed.
    pub(super) fn follow(&mut self, review: Review, registry: &Registry) -> bool {
        let changed = review.left != self.circuits.left || review.deferred != self.circuits.deferred;
        self.circuits = review;
        if changed {
            self.combine(registry);
        }
        changed
    }

    fn combine(&mut self, registry: &Registry) {
        let stored_ids = |numbers: &[usize]| -> Vec<Name> {
            let entries = registry.entries().filter(|entry| numbers.contains(&entry.number));
            entries.flat_map(|entry| entry.stored_ids()).map(Name::from).collect()
        };
        self.ids = [self.by_operator.clone(), stored_ids(&self.circuits.left)].concat();
        self.deferred = stored_ids(&self.circuits.deferred);
        let (_, others, has_unknown) = registry.groups.split(&self.ids);
        self.only = has_unknown.then_some(others);
        self.entries = registry.entries().filter(|entry| self.contains(&entry.id)).cloned().collect();
    }

    pub(super) fn contains(&self, handler: &str) -> bool {
        self.ids.iter().any(|id| id.as_str() == handler)
    }

    pub(super) fn is_by_operator(&self, handler: &str) -> bool {
        self.by_operator.iter().any(|id| id.as_str() == handler)
    }

    /// The handlers whose pending records are read.
    pub(super) fn exclude_from(&self, handlers: Handlers) -> Handlers {
        match &self.only {
            Some(ids) => Handlers::AnyOf(ids.iter().filter(|id| handlers.include(id)).cloned().collect()),
            None => without(handlers, &self.ids),
        }
    }

    /// The stored ids whose pending records are read, but not their due ones.
    pub(super) fn deferred(&self) -> Vec<Name> {
        self.deferred.clone()
    }

    /// Whether the handler is neither paused nor behind an open circuit.
    pub(super) fn is_called(&self, entry: &Entry) -> bool {
        !self.contains(&entry.id) && !self.circuits.deferred.contains(&entry.number)
    }
}

fn without(handlers: Handlers, ids: &[Name]) -> Handlers {
    let keep = |some: Vec<Name>| Handlers::AnyOf(some.into_iter().filter(|id| !ids.contains(id)).collect());
    match handlers {
        _ if ids.is_empty() => handlers,
        Handlers::Every => Handlers::Except(ids.to_vec()),
        Handlers::Except(others) => Handlers::Except([&others, ids].concat()),
        Handlers::Only(one) => keep(vec![one]),
        Handlers::AnyOf(some) => keep(some),
    }
}
