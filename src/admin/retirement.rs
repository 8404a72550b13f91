//! What retiring a handler or one of its types would do.

use std::{collections::BTreeSet, time::Duration};

use super::{Admin, routes::is_taken, types::Page};
use crate::{
    handler::{EVERY_TYPE, Route},
    model::{name::Name, record::RecordId},
    store::StoreError,
};

/// How many of the newest records are read for their age, because workers may deliver some of them meanwhile.
const NEWEST: usize = 100;

/// The effect of a retirement on the published handlers. See [`Admin::preview_retirement`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retirement {
    /// The types and patterns that would be unpublished, sorted. Empty if there is nothing to retire.
    pub record_types: Vec<String>,
    /// Those of them that no handler would take in full. Stop their producers first, or their transactions fail.
    pub types_without_handler: Vec<String>,
    /// The ids that would inherit types, because the handler was renamed. A rollback is then no longer safe.
    pub renamed_to: Vec<Name>,
}

/// The undelivered records of a handler or type, as if it had been retired. See [`Admin::count_retirement`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetirementBacklog {
    /// Those that a discard would delete.
    pub retired: u64,
    /// Those whose type the handler would still be published for, or takes on a live worker.
    pub spared: u64,
    /// The age of the newest one that a discard would delete. If it is low, producers are probably still running.
    pub newest: Option<Duration>,
}

impl Admin {
    /// Shows what [`retire_handler`](Self::retire_handler) would do, or with a type [`retire_type`](Self::retire_type).
    /// It changes nothing.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let retirement = admin.preview_retirement("mailer", None).await?;
    /// assert_eq!(retirement.types_without_handler, ["order.placed"]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of the retirement, including its refusals.
    pub async fn preview_retirement(
        &self,
        handler: &str,
        record_type: Option<&str>,
    ) -> Result<Retirement, StoreError> {
        let inherited = match record_type {
            Some(record_type) => {
                self.require_untaken(handler, record_type).await?;
                Vec::new()
            }
            None => self.require_same_place(handler).await?,
        };
        Ok(Retirement::of(handler, record_type, self.store.routes().await?, inherited))
    }

    /// Counts the records that a discard would delete and spare after that retirement. It changes nothing, and reads the whole
    /// record table.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let backlog = admin.count_retirement("mailer", None).await?;
    /// assert_eq!((backlog.retired, backlog.spared), (1, 0));
    /// assert!(backlog.newest.is_some());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Like those of [`preview_retirement`](Self::preview_retirement).
    pub async fn count_retirement(
        &self,
        handler: &str,
        record_type: Option<&str>,
    ) -> Result<RetirementBacklog, StoreError> {
        let mut taken = Vec::new();
        if let Some(record_type) = record_type {
            taken = self.require_untaken(handler, record_type).await?;
            taken.extend(self.published_types(handler).await?.into_iter().filter(|name| name != record_type));
        }
        let (mut backlog, mut next) = (RetirementBacklog::default(), Some(RecordId::MAX));
        while let Some(to) = next {
            let undelivered = self.store.undelivered(handler, to).await?;
            let page = Page::select(&undelivered, record_type.unwrap_or(EVERY_TYPE), &taken);
            // Pages descend, so the first one with such records has the newest.
            if backlog.newest.is_none() && !page.retired.is_empty() {
                let ids = Vec::from_iter(page.retired.iter().copied().take(NEWEST));
                let records = self.store.record_states(&ids).await?;
                backlog.newest = records.iter().map(|record| record.summary.age).min();
            }
            backlog.retired += page.retired.len() as u64;
            backlog.spared += page.spared;
            next = page.next;
        }
        Ok(backlog)
    }
}

impl Retirement {
    fn of(handler: &str, record_type: Option<&str>, published: Vec<Route>, inherited: Vec<Route>) -> Self {
        let is_retired = |route: &Route| {
            route.handler == handler && record_type.is_none_or(|name| name == route.record_type)
        };
        let (retired, mut remaining): (Vec<_>, Vec<_>) = published.into_iter().partition(is_retired);
        let renamed_to =
            BTreeSet::from_iter(inherited.iter().map(|route| Name::from(route.handler.as_str())));
        remaining.extend(inherited);
        let record_types = BTreeSet::from_iter(retired.into_iter().map(|route| route.record_type));
        let without_handler = record_types.iter().filter(|name| !is_taken(name, &remaining));
        Self {
            types_without_handler: without_handler.cloned().collect(),
            record_types: Vec::from_iter(record_types),
            renamed_to: Vec::from_iter(renamed_to),
        }
    }
}
