//! Handler groups and aliases: which stored handler ids share a lane.
//!
//! A record always stores the id of one handler, so producers know nothing of groups. The worker maps that id to the
//! name of a lane.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard},
};

use super::{
    default_group::{DEFAULT_GROUP, admits_missing},
    names::is_valid_name,
    record_types::{RecordTypes, Route},
};
use crate::model::{
    name::Name,
    record::{Addressee, Lane},
};

/// Whether a handler shares its lanes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Grouping {
    Default,
    Group(String),
    Independent,
}

/// The name of a handler's lanes. Shared names start with a character that no handler id has.
pub(super) fn lane_name(id: &str, grouping: &Grouping, aliases: &[String]) -> Name {
    match grouping {
        Grouping::Default => format!("#{DEFAULT_GROUP}").as_str().into(),
        Grouping::Group(group) => format!("#{group}").as_str().into(),
        _ if aliases.is_empty() => id.into(),
        _ => format!("@{id}").as_str().into(),
    }
}

/// The group that takes the handlers that make no choice: the default one, or that of the builder. Ids that this build
/// lacks can belong to it, so that a handler which the next version adds is not overtaken during the rollout.
#[derive(Clone, Debug)]
pub(super) struct OpenGroup {
    pub(super) name: String,
    pub(super) lane: Name,
}

/// Where the records of a [missing](crate::rules::missing) handler are ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Placement {
    /// In the open group.
    Member,
    /// By themselves, until a live worker has the handler as a member again.
    Absent,
    /// By themselves, because of the types for which the handler is published.
    Independent,
}

/// The lane names of all stored handler ids.
#[derive(Clone, Debug, Default)]
pub(crate) struct Groups {
    pub(super) lanes: BTreeMap<String, Name>,
    /// The types of the handler of each of those ids.
    pub(super) types: BTreeMap<String, RecordTypes>,
    pub(super) open: Option<OpenGroup>,
    /// The types of the members of the default group. Empty if there is none.
    pub(super) default_members: Vec<RecordTypes>,
    /// The unknown ids that have been [placed](Self::place). All clones share it.
    placed: Arc<RwLock<BTreeMap<Name, Placement>>>,
    /// The current and the former ids of each handler that has aliases.
    pub(super) renamed: Vec<Vec<Name>>,
}

impl Groups {
    /// The lane in which the records of this stored lane are ordered.
    pub(crate) fn shared(&self, stored: &Lane) -> Lane {
        Lane { handler: self.lane_name(&stored.handler).clone(), ..stored.clone() }
    }

    pub(crate) fn lane_name<'a>(&'a self, handler: &'a Name) -> &'a Name {
        let is_member = || self.placed().get(handler).is_none_or(|placed| *placed == Placement::Member);
        let of_unknown = || self.open_lane().filter(|_| is_member());
        self.lanes.get(handler.as_str()).or_else(of_unknown).unwrap_or(handler)
    }

    /// Whether there is a handler with this id or former id.
    pub(crate) fn knows(&self, handler: &str) -> bool {
        self.lanes.contains_key(handler)
    }

    /// Whether this build has the handler, and that takes the type.
    pub(crate) fn takes(&self, of: &Addressee) -> bool {
        self.types.get(of.handler.as_str()).is_some_and(|types| types.takes(&of.record_type))
    }

    fn open_lane(&self) -> Option<&Name> {
        self.open.as_ref().map(|group| &group.lane)
    }

    fn has_default(&self) -> bool {
        !self.default_members.is_empty()
    }

    /// Whether other members of the default group run while this stored id is paused, and must not overtake its records.
    pub(crate) fn is_beside_default_members(&self, handler: &Name) -> bool {
        let others = self.default_members.len().saturating_sub(usize::from(self.knows(handler)));
        others > 0 && Some(self.lane_name(handler)) == self.open_lane()
    }

    /// Whether this id must be [placed](Self::place) before a lane is named after it. Until then it is fetched with the
    /// open group, so that no member overtakes it. So is a malformed id, always.
    pub(crate) fn needs_placing(&self, handler: &Name) -> bool {
        self.open.is_some()
            && !self.knows(handler)
            && is_valid_name(handler)
            && !self.placed().contains_key(handler)
    }

    /// Decides whether an unknown id can be a member of the open group. The first decision is final.
    pub(crate) fn place(&self, handler: &Name, published: &[Route]) {
        let own = published.iter().filter(|route| route.handler == handler.as_str());
        let types = Vec::from_iter(own.map(|route| &*route.record_type));
        let joins = !self.has_default() || admits_missing(&self.default_members, &types);
        let placement = if joins { Placement::Member } else { Placement::Independent };
        self.placed_mut().entry(handler.clone()).or_insert(placement);
    }

    /// The name of the group that an unknown id belongs to while a live worker has it there.
    pub(crate) fn group_of_unknown(&self, handler: &Name) -> Option<&str> {
        let can_be_member =
            self.placed().get(handler).is_some_and(|placed| *placed != Placement::Independent);
        self.open.as_ref().filter(|_| can_be_member).map(|group| group.name.as_str())
    }

    /// Takes an unknown id out of the open group, or puts it back.
    pub(crate) fn set_absent(&self, handler: &Name, is_absent: bool) {
        if let Some(placed) = self.placed_mut().get_mut(handler).filter(|it| **it != Placement::Independent) {
            *placed = if is_absent { Placement::Absent } else { Placement::Member };
        }
    }

    /// Forgets all placements. An absence counts only for the session that has seen it.
    pub(crate) fn forget_placements(&self) {
        self.placed_mut().clear();
    }

    fn placed(&self) -> RwLockReadGuard<'_, BTreeMap<Name, Placement>> {
        self.placed.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn placed_mut(&self) -> RwLockWriteGuard<'_, BTreeMap<Name, Placement>> {
        self.placed.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// The known ids that share lanes with one of these, all other known ids, and whether unknown ids belong to the
    /// former.
    pub(crate) fn split(&self, handlers: &[Name]) -> (Vec<Name>, Vec<Name>, bool) {
        let is_shared = |lane: &Name| handlers.iter().any(|handler| self.lane_name(handler) == lane);
        let mut ids = Vec::from_iter(self.lanes.keys().map(|id| Name::from(id.as_str())));
        ids.extend(self.placed().keys().cloned());
        let (members, others) = ids.into_iter().partition(|id| is_shared(self.lane_name(id)));
        (members, others, self.open_lane().is_some_and(is_shared))
    }

    /// As [`split`](Self::split), but absent ids stay with the open group, whose older records theirs must not pass.
    pub(crate) fn split_for_fetch(&self, handlers: &[Name]) -> (Vec<Name>, Vec<Name>, bool) {
        let (mut members, mut others, has_unknown) = self.split(handlers);
        members.extend(others.extract_if(.., |id| has_unknown && self.lane_left_by(id).is_some()));
        (members, others, has_unknown)
    }

    /// The lane name of the group that this id has left, if it is absent.
    pub(crate) fn lane_left_by(&self, handler: &Name) -> Option<&Name> {
        self.open_lane().filter(|_| self.placed().get(handler) == Some(&Placement::Absent))
    }

    /// Whether the records of ids that this build lacks can share the lanes of a named group.
    pub(crate) fn has_unknown(&self) -> bool {
        self.open.is_some() && !self.has_default()
    }

    /// The other ids under which the records of the same handler may be stored.
    pub(crate) fn other_ids<'a>(&'a self, id: &'a Name) -> impl Iterator<Item = &'a Name> {
        self.renamed.iter().filter(move |ids| ids.contains(id)).flatten().filter(move |other| *other != id)
    }

    /// All stored ids that share lanes with this one, itself included.
    pub(crate) fn members(&self, handler: &Name) -> Vec<Name> {
        let lane = self.lane_name(handler);
        self.lanes.iter().filter(|(_, of)| *of == lane).map(|(id, _)| id.as_str().into()).collect()
    }
}

/// Handler ids by their former ids.
#[derive(Clone, Debug, Default)]
pub(crate) struct Aliases(pub(crate) BTreeMap<String, String>);

impl Aliases {
    /// The routes with the ids that new records store. While `published` lists a handler only under a former id,
    /// that id stays in use: older processes still write it, and a second id would deliver each event twice.
    pub(crate) fn resolve<'a>(
        &self,
        routes: impl IntoIterator<Item = &'a Route>,
        published: &[Route],
    ) -> BTreeSet<Route> {
        let listed: BTreeSet<&String> = published.iter().map(|route| &route.handler).collect();
        let of_type: BTreeSet<_> =
            published.iter().map(|route| (&route.record_type, &route.handler)).collect();
        let stored = |route: &Route| {
            let id = self.0.get(&route.handler).unwrap_or(&route.handler);
            let former = self.0.iter().filter(|(_, of)| *of == id).map(|(alias, _)| alias);
            let mut ids = std::iter::once(id).chain(former);
            // Handlers that were merged have a former id for each of their record types.
            let exact = ids.clone().find(|id| of_type.contains(&(&route.record_type, *id)));
            let handler = exact.or_else(|| ids.find(|id| listed.contains(id))).unwrap_or(id);
            Route { record_type: route.record_type.clone(), handler: handler.clone() }
        };
        routes.into_iter().map(stored).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renamed_handler_has_exactly_one_stored_id() {
        let route = |id: &&str| Route { record_type: "t".to_owned(), handler: (*id).to_owned() };
        let aliases = Aliases([("old".to_owned(), "new".to_owned())].into());
        for (listed, stored) in
            [(&[][..], "new"), (&["old"], "old"), (&["new"], "new"), (&["new", "old"], "new")]
        {
            let published: Vec<Route> = listed.iter().map(route).collect();
            let resolved = aliases.resolve(published.iter().chain([&route(&"new")]), &published);
            assert_eq!(resolved, [route(&stored)].into(), "{listed:?}");
        }
    }

    #[test]
    fn merged_handlers_keep_one_stored_id_per_record_type() {
        let routes = |pairs: &[(&str, &str)]| {
            let route = |(of, id): &(&str, &str)| Route { record_type: (*of).into(), handler: (*id).into() };
            Vec::from_iter(pairs.iter().map(route))
        };
        let aliases = Aliases(["a", "b"].map(|alias| (alias.to_owned(), "new".to_owned())).into());
        let own = routes(&[("placed", "new"), ("paid", "new")]);
        for listed in [[("placed", "a"), ("paid", "b")], [("placed", "new"), ("paid", "b")]] {
            let published = routes(&listed);
            assert_eq!(
                aliases.resolve(own.iter().chain(&published), &published),
                published.iter().cloned().collect()
            );
        }
    }
}
