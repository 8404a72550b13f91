//! The published handlers: without one for its type, an event cannot be scheduled.

use std::collections::{BTreeMap, BTreeSet};

use super::Admin;
use crate::{
    handler::{ANY_TEXT, Route, is_of_pattern, is_valid_name},
    model::name::Name,
    store::StoreError,
};

/// A handler that a live worker has, for types that no published handler takes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unpublished {
    /// The id of the handler.
    pub handler: Name,
    /// The types or patterns that other processes fail to schedule.
    pub record_types: Vec<String>,
}

/// Why [`Admin::publish_handler`] has failed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// A name is not valid.
    #[error("{name:?} is not a valid {what}: use 1 to 128 letters, digits and . _ - : /")]
    Name {
        /// `handler id` or `record type`.
        what: &'static str,
        /// The name.
        name: String,
    },
    /// A statement failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

crate::support::report::debug_as_display!(PublishError);

impl Admin {
    /// Publishes a handler for these types, in which `*` stands for any text. This undoes
    /// [`retire_handler`](Self::retire_handler) and [`retire_type`](Self::retire_type).
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let record_types = admin.published_types("mailer").await?;
    /// admin.retire_handler("mailer").await?;
    /// admin.publish_handler("mailer", &record_types).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn publish_handler(&self, handler: &str, record_types: &[String]) -> Result<(), PublishError> {
        if !is_valid_name(handler) {
            return Err(PublishError::Name { what: "handler id", name: handler.to_owned() });
        }
        if let Some(name) = record_types.iter().find(|name| !is_valid_name(&name.replace(ANY_TEXT, "_"))) {
            return Err(PublishError::Name { what: "record type", name: name.clone() });
        }
        let route =
            |record_type: &String| Route { record_type: record_type.clone(), handler: handler.to_owned() };
        let routes = BTreeSet::from_iter(record_types.iter().map(route));
        Ok(self.store.publish_routes(&Vec::from_iter(routes)).await?)
    }

    /// The types and patterns that a handler is published for, sorted.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert!(!admin.published_types("mailer").await?.is_empty());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn published_types(&self, handler: &str) -> Result<Vec<String>, StoreError> {
        let routes = self.store.routes().await?.into_iter().filter(|route| route.handler == handler);
        Ok(Vec::from_iter(BTreeSet::from_iter(routes.map(|route| route.record_type))))
    }

    /// Those of these types and patterns that no published handler takes in full.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let record_types = admin.published_types("mailer").await?;
    /// admin.retire_handler("mailer").await?;
    /// assert_eq!(admin.types_without_handler(&record_types).await?, record_types);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn types_without_handler(&self, record_types: &[String]) -> Result<Vec<String>, StoreError> {
        let routes = self.store.routes().await?;
        Ok(record_types.iter().filter(|record_type| !is_taken(record_type, &routes)).cloned().collect())
    }

    /// The handlers of live workers whose types no published handler takes, as after retiring the wrong one.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert!(admin.unpublished().await?.is_empty());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn unpublished(&self) -> Result<Vec<Unpublished>, StoreError> {
        // A worker publishes before it reports, so the routes are read last.
        let (fleet, routes) = (self.fleet().await?, self.store.routes().await?);
        let mut found = BTreeMap::<&str, BTreeSet<String>>::new();
        for (id, handler) in fleet.members.iter().filter(|of| of.live).flat_map(|of| &of.report.handlers) {
            for record_type in handler.record_types.iter().filter(|name| !is_taken(name, &routes)) {
                found.entry(id).or_default().insert(record_type.clone());
            }
        }
        let found = found
            .into_iter()
            .map(|(id, types)| Unpublished { handler: id.into(), record_types: Vec::from_iter(types) });
        Ok(found.collect())
    }
}

/// The `*` of a pattern is matched as text, which only another `*` can take.
pub(super) fn is_taken(record_type: &str, routes: &[Route]) -> bool {
    routes.iter().any(|route| is_of_pattern(record_type, &route.record_type))
}
