//! The paused handlers. Fetches and claims leave their records out, and those in memory go back to the table.

use std::sync::Arc;

use crate::{
    handler::{Entry, Registry},
    model::name::Name,
    state::vitals::Vitals,
    store::Handlers,
};

#[derive(Default)]
pub(super) struct Paused {
    /// Stored ids, always of whole groups.
    pub(super) ids: Vec<Name>,
    /// Those of them that this process has.
    pub(super) entries: Vec<Arc<Entry>>,
}

impl Paused {
    /// Returns whether the set has changed.
    pub(super) fn update(&mut self, vitals: &Vitals, registry: &Registry) -> bool {
        let ids = vitals.paused();
        if ids == self.ids {
            return false;
        }
        self.ids = ids;
        self.entries = registry.entries().filter(|entry| self.contains(&entry.id)).cloned().collect();
        true
    }

    pub(super) fn contains(&self, handler: &str) -> bool {
        self.ids.iter().any(|id| id.as_str() == handler)
    }

    /// A paused handler is never hot, so it is never fetched by name.
    pub(super) fn exclude_from(&self, handlers: Handlers) -> Handlers {
        match handlers {
            _ if self.ids.is_empty() => handlers,
            Handlers::Every => Handlers::Except(self.ids.clone()),
            Handlers::Except(others) => Handlers::Except([others, self.ids.clone()].concat()),
            Handlers::Only(_) | Handlers::AnyOf(_) => handlers,
        }
    }
}
