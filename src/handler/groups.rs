//! Handler groups and aliases: which stored handler ids share a lane.
//!
//! A record always stores the id of one handler, so producers know nothing of groups. The worker maps that id to the
//! name of a lane.

use std::collections::{BTreeMap, BTreeSet};

use super::record_types::Route;
use crate::model::{name::Name, record::Lane};

/// Whether a handler shares its lanes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Grouping {
    Group(String),
    Independent,
}

/// The name of a handler's lanes. Shared names start with a character that no handler id has.
pub(super) fn lane_name(id: &str, grouping: Option<&Grouping>, aliases: &[String]) -> Name {
    match grouping {
        Some(Grouping::Group(group)) => format!("#{group}").as_str().into(),
        _ if aliases.is_empty() => id.into(),
        _ => format!("@{id}").as_str().into(),
    }
}

/// The lane names of all stored handler ids.
#[derive(Clone, Debug, Default)]
pub(crate) struct Groups {
    pub(super) lanes: BTreeMap<String, Name>,
    /// The lane name of unknown ids, if the builder put every handler in one group. A handler that the next version
    /// adds is then not overtaken during the rollout.
    pub(super) unknown: Option<Name>,
    /// The current and the former ids of each handler that has aliases.
    pub(super) renamed: Vec<Vec<Name>>,
}

impl Groups {
    /// The lane in which the records of this stored lane are ordered.
    pub(crate) fn shared(&self, stored: &Lane) -> Lane {
        Lane { handler: self.lane_name(&stored.handler).clone(), ..stored.clone() }
    }

    pub(crate) fn lane_name<'a>(&'a self, handler: &'a Name) -> &'a Name {
        self.lanes.get(handler.as_str()).or(self.unknown.as_ref()).unwrap_or(handler)
    }

    /// The known ids that share lanes with one of these, all other known ids, and whether unknown ids belong to the
    /// former.
    pub(crate) fn split(&self, handlers: &[Name]) -> (Vec<Name>, Vec<Name>, bool) {
        let is_shared = |lane: &Name| handlers.iter().any(|handler| self.lane_name(handler) == lane);
        let ids = self.lanes.keys().map(|id| Name::from(id.as_str()));
        let (members, others) = ids.partition(|id| is_shared(self.lane_name(id)));
        (members, others, self.unknown.as_ref().is_some_and(is_shared))
    }

    /// Whether the records of ids that this build lacks share the lanes of a group.
    pub(crate) fn has_unknown(&self) -> bool {
        self.unknown.is_some()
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

/// The handlers that probably expect an order they do not have: they take different record types whose key templates
/// differ only in field names. Each item is a handler id, its record type and its key template.
pub(super) fn with_similar_keys<'a>(
    handlers: impl Iterator<Item = (&'a str, &'a str, &'a str)>,
) -> Vec<&'a str> {
    let mut by_shape: BTreeMap<Vec<&str>, Vec<(&str, &str)>> = BTreeMap::new();
    for (id, record_type, template) in handlers {
        let shape = template.split(['{', '}']).step_by(2).collect();
        by_shape.entry(shape).or_default().push((id, record_type));
    }
    let mixed =
        by_shape.into_values().filter(|similar| similar.windows(2).any(|pair| pair[0].1 != pair[1].1));
    mixed.flatten().map(|(id, _)| id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_are_similar_if_only_their_fields_differ() {
        let handlers = [
            ("placed", "order.placed", "order-{id}"),
            ("paid", "order.paid", "order-{order.id}"),
            ("mail", "user.joined", "user-{id}"),
            ("audit", "user.joined", "user-{id}"),
        ];
        assert_eq!(with_similar_keys(handlers.into_iter()), ["placed", "paid"]);
    }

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
