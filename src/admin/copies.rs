//! Corrects an event for all its handlers, each of which has a copy of it in a record of its own.

use std::collections::BTreeSet;

use super::{
    Admin, HistoryRecord, RecordOutcome, Repair, Stage,
    timeline::{MOST_RECORDS, SEARCHED_IDS},
};
use crate::{
    handler::is_of_pattern,
    model::{name::Name, record::RecordId},
    store::{KeySearch, StoreError},
};

/// The records of one event, each list in id order. Their outcomes are those before any replacement.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Copies {
    /// Those that have the new payload.
    pub replaced: Vec<HistoryRecord>,
    /// Undelivered records and dead letters that keep their payload.
    pub unchanged: Vec<HistoryRecord>,
    /// Those that were completed, and are still kept or archived. A replay sends the payload that they had.
    pub completed: Vec<HistoryRecord>,
    /// The handlers of its type for which no record was found. By default that is all a delivery leaves, but so does a
    /// discard, or a handler that is newer than the event.
    pub without_record: Vec<Name>,
}

impl Admin {
    /// Finds up to 1,000 other records of this record's event, which [`replace_payload`](Self::replace_payload) leaves
    /// unchanged. Completed ones are sought within 100,000 ids of it. `None` if no record has this id.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let others = admin.other_copies(record).await?.unwrap_or_default();
    /// assert!(others.unchanged.is_empty(), "the event has one handler");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn other_copies(&self, record: RecordId) -> Result<Option<Copies>, StoreError> {
        let mut found = self.copies(record).await?;
        if let Some(copies) = &mut found {
            copies.unchanged.retain(|copy| copy.id != record);
            copies.completed.retain(|copy| copy.id != record);
        }
        Ok(found)
    }

    /// Replaces the payload of a record and of its [other copies](Self::other_copies), in one transaction. Failed and
    /// retrying copies are tried again at once, held ones keep their place, and scheduled ones their time. `None` if no
    /// record has this id.
    ///
    /// **Check [`Copies::unchanged`].** A copy that is due or in a call may be in a worker's memory, so it keeps its payload,
    /// as does a dead letter. The new payload is stored as it is: pass it to [`check_payload`](super::check_payload) first.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let copies = admin.replace_copies(record, br#"{"id":43}"#.to_vec()).await?.unwrap_or_default();
    /// for copy in &copies.unchanged {
    ///     eprintln!("{} keeps the old payload", copy.handler);
    /// }
    /// assert_eq!(copies.replaced[0].handler, "mailer");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn replace_copies(
        &self,
        record: RecordId,
        payload: Vec<u8>,
    ) -> Result<Option<Copies>, StoreError> {
        let Some(mut copies) = self.copies(record).await? else { return Ok(None) };
        let ids_of = |is_meant: fn(RecordOutcome) -> bool| {
            Vec::from_iter(copies.unchanged.iter().filter(|copy| is_meant(copy.outcome)).map(|copy| copy.id))
        };
        let ids = ids_of(|outcome| outcome != RecordOutcome::DeadLetter);
        let retrying = ids_of(|outcome| outcome == RecordOutcome::Undelivered(Stage::Retrying));
        if ids.is_empty() {
            return Ok(Some(copies));
        }
        self.announce(&Repair::Retry).await?;
        let replaced = self.store.replace_together(&ids, &retrying, &payload).await?;
        self.tell_workers();
        // As in `repair`. It only hastens a circuit's probe, so its failure must not hide what has been replaced.
        drop(self.announce(&Repair::Retry).await);
        (copies.replaced, copies.unchanged) = copies
            .unchanged
            .into_iter()
            .partition(|copy| copy.outcome != RecordOutcome::DeadLetter && replaced.contains(&copy.id));
        Ok(Some(copies))
    }

    async fn copies(&self, id: RecordId) -> Result<Option<Copies>, StoreError> {
        let Some(record) = self.store.any_record(id).await? else { return Ok(None) };
        // One insert has written the copies, and a busy key may have millions of completed records.
        let completed = id.saturating_sub(SEARCHED_IDS / 2)..=id.saturating_add(SEARCHED_IDS / 2);
        let (key, event) = (record.lane.key.as_str(), Some(record.event_id));
        let search = KeySearch { key, event, up_to: RecordId::MAX, completed, limit: MOST_RECORDS + 1 };
        let mut found = self.key_records(&search).await?;
        // A producer may choose event ids, and give one to events of two types.
        found.retain(|copy| copy.record_type == record.record_type);
        let routes = self.store.routes().await?.into_iter();
        let routes = routes.filter(|route| is_of_pattern(&record.record_type, &route.record_type));
        let mut handlers = BTreeSet::from_iter(routes.map(|route| Name::from(route.handler)));
        handlers.retain(|handler| found.iter().all(|copy| copy.handler != *handler));
        let (completed, unchanged) = found.into_iter().rev().partition(|copy| copy.outcome.is_completed());
        Ok(Some(Copies {
            replaced: Vec::new(),
            unchanged,
            completed,
            without_record: Vec::from_iter(handlers),
        }))
    }
}
