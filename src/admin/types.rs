//! Retires one record type of a handler that stays, and discards its records.

use super::Admin;
use crate::{
    handler::{ANY_TEXT, is_of_pattern},
    model::record::RecordId,
    store::{BacklogPage, ErrorClass, StoreError},
    telemetry::report::Report,
};

/// The undelivered records of a handler that match a type or pattern.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TypeBacklog {
    /// Those whose type the handler no longer takes. [`Admin::discard_type`] deletes only these.
    pub retired: u64,
    /// Those whose type the handler is still published for, or takes on a live worker.
    pub spared: u64,
}

impl Admin {
    /// Unpublishes one type or pattern of a handler, exactly as it was published. Its records stay. Returns false if it was not
    /// published. [`publish_handler`](Self::publish_handler) undoes the change.
    ///
    /// Stop its producers first: they fail to schedule a type that no handler takes. Those in Rust notice the change only after
    /// `schedule.route_refresh`.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// admin.publish_handler("mailer", &["order.paid".to_owned()]).await?;
    /// assert!(admin.retire_type("mailer", "order.paid").await?);
    /// assert!(admin.retire_type("mailer", "order.placed").await.is_err(), "the worker takes it");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The database's, or [`ErrorClass::Refused`] if a live worker takes the type or has not reported its handlers. In claimed
    /// mode, a starting worker counts as live only once its first report is stored.
    pub async fn retire_type(&self, handler: &str, record_type: &str) -> Result<bool, StoreError> {
        self.require_untaken(handler, record_type).await?;
        self.store.retire_type(handler, record_type).await
    }

    /// Counts the records that [`discard_type`](Self::discard_type) would delete and spare. It reads the whole record table.
    /// Before the retirement, use [`count_retirement`](Self::count_retirement).
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let backlog = admin.count_type("mailer", "order.*").await?;
    /// assert_eq!((backlog.retired, backlog.spared), (0, 1));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Like those of [`retire_type`](Self::retire_type).
    pub async fn count_type(&self, handler: &str, record_type: &str) -> Result<TypeBacklog, StoreError> {
        let (mut backlog, mut next) = (TypeBacklog::default(), Some(RecordId::MAX));
        while let Some(to) = next {
            let page = self.page_of_type(handler, record_type, to).await?;
            backlog.retired += page.retired.len() as u64;
            backlog.spared += page.spared;
            next = page.next;
        }
        Ok(backlog)
    }

    /// Deletes a handler's undelivered records of a [retired](Self::retire_type) type or pattern, in every state. It spares those
    /// that a published type of this handler matches, so it deletes nothing before the retirement. It needs no pause, and the
    /// other records of those keys resume in order.
    ///
    /// Transactions, `progress` and what stays are as in [`discard_backlog`](Self::discard_backlog). Call it again once
    /// `schedule.route_refresh` has passed since the retirement.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// admin.retire_type("mailer", "order.paid").await?;
    /// let backlog = admin.discard_type("mailer", "order.paid", |count| println!("deleted {count} more")).await?;
    /// println!("deleted {}, spared {}", backlog.retired, backlog.spared);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Like those of [`retire_type`](Self::retire_type). Earlier transactions stay committed, so call it again.
    pub async fn discard_type(
        &self,
        handler: &str,
        record_type: &str,
        mut progress: impl FnMut(usize),
    ) -> Result<TypeBacklog, StoreError> {
        let (mut backlog, mut next) = (TypeBacklog::default(), Some(RecordId::MAX));
        // Pages descend, so held records go before those that would release them.
        while let Some(to) = next {
            let page = self.page_of_type(handler, record_type, to).await?;
            backlog.retired += self.discard_paced(&page.retired, &mut progress).await?;
            backlog.spared += page.spared;
            next = page.next;
        }
        self.tell_workers();
        Ok(backlog)
    }

    /// The workers and the published types are read after each page, because a worker may start at any time.
    async fn page_of_type(&self, handler: &str, record_type: &str, to: RecordId) -> Result<Page, StoreError> {
        let page = self.store.undelivered(handler, to).await?;
        let mut taken = self.require_untaken(handler, record_type).await?;
        taken.extend(self.published_types(handler).await?);
        Ok(Page::select(&page, record_type, &taken))
    }

    /// Fails if a live worker takes the type. Returns the types that live workers take for this handler.
    pub(super) async fn require_untaken(
        &self,
        handler: &str,
        record_type: &str,
    ) -> Result<Vec<String>, StoreError> {
        let (fleet, mut taken) = (self.fleet().await?, Vec::new());
        for member in fleet.members.iter().filter(|member| member.live) {
            if let Some(objection) = objection(&member.report, handler, record_type) {
                let problem =
                    format!("the worker {:?} ({}) {objection}", member.instance.name, member.instance.id);
                return Err(StoreError::new("retire type", ErrorClass::Refused, problem));
            }
            taken.extend(member.report.handler(handler).into_iter().flat_map(|of| of.record_types.clone()));
        }
        taken.sort_unstable();
        taken.dedup();
        Ok(taken)
    }
}

/// Why a worker with this report may still deliver the type, and the remedy.
fn objection(report: &Report, handler: &str, record_type: &str) -> Option<String> {
    if report.handlers.is_empty() {
        return Some(format!(
            "has not reported its handlers, so it may take {record_type}; wait for its report or stop it, and try again"
        ));
    }
    // The `*` of a pattern is matched as text, which only another `*` can take.
    let pattern = report.handler(handler)?.record_types.iter().find(|own| is_of_pattern(record_type, own))?;
    if pattern == record_type {
        return Some(format!(
            "still takes {record_type} for {handler}; reload it without that type or stop it, and try again"
        ));
    }
    // A discard by a pattern would also delete the failed records of the types that stay.
    let otherwise = match record_type.contains(ANY_TEXT) {
        true => "see its failed records with `failed list --type`",
        false => "delete only the failed records with `failed discard --type`",
    };
    // Stopping the worker would not help, because the published pattern spares the records.
    Some(format!(
        "still takes {record_type} as part of {pattern} for {handler}; reload it without that pattern and retire the pattern, or \
         {otherwise}"
    ))
}

/// The records of a type within a range of ids.
pub(super) struct Page {
    pub(super) retired: Vec<RecordId>,
    pub(super) spared: u64,
    pub(super) next: Option<RecordId>,
}

impl Page {
    pub(super) fn select(page: &BacklogPage, pattern: &str, taken: &[String]) -> Self {
        let mut selected = Self { retired: Vec::new(), spared: 0, next: page.next };
        for record in page.records.iter().filter(|record| is_of_pattern(&record.record_type, pattern)) {
            if taken.iter().any(|other| is_of_pattern(&record.record_type, other)) {
                selected.spared += 1;
            } else {
                selected.retired.push(record.id);
            }
        }
        selected
    }
}
