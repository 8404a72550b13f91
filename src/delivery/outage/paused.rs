//! The handlers that are not called: those that an operator has paused, and those with an open circuit. Fetches and
//! claims leave their records out, and those in memory go back to the table. Where other members of a group go on, the
//! records are fetched and block their lanes instead, or those members would overtake them.

use std::sync::Arc;

use super::circuits::Review;
use crate::{
    handler::{Entry, Registry},
    model::name::Name,
    state::pauses::Pauses,
    store::Handlers,
};

#[derive(Default)]
pub(crate) struct Paused {
    /// The stored ids that an operator has paused, with the rest of their named groups.
    by_operator: Vec<Name>,
    /// The numbers of the members of the default group among them, if it has several.
    pub(crate) members: Vec<usize>,
    /// What the circuits asked for at their last review.
    pub(crate) circuits: Review,
    /// The stored ids whose records are left out, for either reason.
    pub(crate) ids: Vec<Name>,
    /// Those of them that this process has.
    pub(crate) entries: Vec<Arc<Entry>>,
    /// The only ids that are read, if the records of unknown handlers share lanes that are left out. One of those would
    /// stop its lane ahead of the older records.
    only: Option<Vec<Name>>,
}

impl Paused {
    /// Takes the operator's pauses. Returns whether they have changed.
    pub(crate) fn update(&mut self, pauses: &Pauses, registry: &Registry) -> bool {
        let ids = pauses.paused();
        let changed = ids != self.by_operator;
        if changed {
            self.by_operator = ids;
            self.combine(registry);
        }
        changed
    }

    /// Takes a review of the circuits. Returns whether one has opened or closed.
    pub(crate) fn follow(&mut self, review: Review, registry: &Registry) -> bool {
        let changed = review.left != self.circuits.left || review.blocked != self.circuits.blocked;
        self.circuits = review;
        if changed {
            self.combine(registry);
        }
        changed
    }

    /// Works out what is left out. That also changes when an unknown handler leaves the default group.
    pub(crate) fn combine(&mut self, registry: &Registry) {
        let (members, alone): (Vec<_>, Vec<_>) =
            self.by_operator.iter().cloned().partition(|id| registry.groups.is_beside_default_members(id));
        self.members = members.iter().filter_map(|id| Some(registry.entry_of(id)?.number)).collect();
        let left = registry.entries().filter(|entry| self.circuits.left.contains(&entry.number));
        let left = left.flat_map(|entry| entry.stored_ids()).map(Name::from);
        self.ids = alone.into_iter().chain(left).collect();
        let (_, others, has_unknown) = registry.groups.split_for_fetch(&self.ids);
        self.only = has_unknown.then_some(others);
        self.entries = registry.entries().filter(|entry| self.contains(&entry.id)).cloned().collect();
    }

    pub(crate) fn contains(&self, handler: &str) -> bool {
        self.ids.iter().any(|id| id.as_str() == handler)
    }

    pub(crate) fn is_by_operator(&self, handler: &str) -> bool {
        self.by_operator.iter().any(|id| id.as_str() == handler)
    }

    /// The handlers whose pending records are read.
    pub(crate) fn exclude_from(&self, handlers: Handlers) -> Handlers {
        match &self.only {
            Some(ids) => Handlers::AnyOf(ids.iter().filter(|id| handlers.include(id)).cloned().collect()),
            None => without(handlers, &self.ids),
        }
    }

    /// Whether the handler is neither paused nor behind an open circuit.
    pub(crate) fn is_called(&self, entry: &Entry) -> bool {
        let is_blocked =
            self.members.contains(&entry.number) || self.circuits.blocked.contains(&entry.number);
        !self.contains(&entry.id) && !is_blocked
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
