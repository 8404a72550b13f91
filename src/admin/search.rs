//! Searches by event id, by stage and by the number of held records.

use std::cmp::Reverse;

use uuid::Uuid;

use super::{Admin, Explanation, FailureSummary, Filter, Reason, Stage, StoppedLane};
use crate::{
    model::record::RecordId,
    store::{EventTable, History, RANKED, SEARCHED_FOR_EVENT, Sought, StoreError},
};

/// The most results of one search, and the most ids in one statement.
const LARGEST_PAGE: usize = 10_000;

/// The result of a search that reads a bounded number of rows.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Found<T> {
    /// What it has found.
    pub items: Vec<T>,
    /// `None` if every row was searched. Otherwise a sentence that says which were.
    pub limitation: Option<String>,
}

impl Admin {
    /// Explains the records and dead letters of an event, whose id is also the `webhook-id` of a request. It searches all
    /// dead letters, the newest 200,000 rows of the record table and of the archive, and the oldest 10,000 failed
    /// records. A delivered record is found only if `retention.completed` still keeps it.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let event = admin.failed(&Filter::all(), 0, 1).await?[0].event_id;
    /// assert_eq!(admin.explain_event(event).await?.items[0].record, Some(record));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn explain_event(&self, event: Uuid) -> Result<Found<Explanation>, StoreError> {
        // Records move on to the other tables, so in this order a search cannot miss one that is moving.
        let (records, has_all_records) = self.store.find_event(EventTable::Records, event).await?;
        let fleet = self.fleet().await?;
        let mut items = self.explain(&Vec::from_iter(records.iter().map(|row| row.id)), &fleet).await?;
        let (archived, has_all_archived) = self.store.find_event(EventTable::Archive, event).await?;
        let marks =
            self.store.marks(History::Archive, &Vec::from_iter(archived.iter().map(|row| row.id))).await?;
        items.extend(archived.into_iter().map(|row| Explanation::of_archived(row, &marks)));
        let (letters, _) = self.store.find_event(EventTable::DeadLetters, event).await?;
        // A record that has become a dead letter is also stored as completed.
        let ids = Vec::from_iter(letters.iter().map(|letter| letter.id));
        items.retain(|item| {
            !matches!(item.reason, Reason::Delivered | Reason::Fallback)
                || item.record.is_none_or(|id| !ids.contains(&id))
        });
        items.extend(self.explain_dead_letters(&ids, &fleet).await?);
        items.sort_by_key(|item| item.record);
        let limitation = (!has_all_records || !has_all_archived).then(|| {
            format!(
                "Only the newest {SEARCHED_FOR_EVENT} records and archived records, the oldest 10000 failed records and \
                 the dead letters were searched. To look further, search for the key."
            )
        });
        Ok(Found { items, limitation })
    }

    /// Lists up to 10,000 records of a stage with an id above `after`, in id order and without payloads. To fill the page, it
    /// may read all records that share their status with the stage; a filter by key or partition narrows that.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let failed = admin.records(keylane::admin::Stage::Failed, &Filter::all().handler("mailer"), 0, 50).await?;
    /// assert_eq!(failed.items[0].id, record);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn records(
        &self,
        stage: Stage,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Found<FailureSummary>, StoreError> {
        Ok(Found { items: self.summaries(Sought::all(stage), filter, after, limit).await?, limitation: None })
    }

    /// Like [`records`](Self::records), for the retrying records that have used up their retries and are retried slowly.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert!(admin.slow_retries(&Filter::all(), 0, 50).await?.is_empty());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn slow_retries(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<FailureSummary>, StoreError> {
        self.summaries(Sought::exhausted(RecordId::MAX), filter, after, limit).await
    }

    /// Like [`records`](Self::records), for the pending records that are [deferred](super::Repairable::Deferred).
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert!(admin.deferred(&Filter::all(), 0, 50).await?.is_empty());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn deferred(
        &self,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<FailureSummary>, StoreError> {
        self.summaries(Sought::deferred(), filter, after, limit).await
    }

    async fn summaries(
        &self,
        sought: Sought,
        filter: &Filter,
        after: RecordId,
        limit: usize,
    ) -> Result<Vec<FailureSummary>, StoreError> {
        let ids = self.store.in_stage(sought, filter, after, limit.min(LARGEST_PAGE)).await?;
        let states = self.store.record_states(&ids).await?.into_iter();
        Ok(states
            .map(|state| FailureSummary { due_in: state.due_in.filter(|_| !state.claimed), ..state.summary })
            .collect())
    }

    /// Lists up to 10,000 stopped lanes by the number of records that they hold: first those that need an operator, then
    /// those that resume on their own. It ranks the oldest 50,000 lanes.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// assert_eq!(admin.most_held(&Filter::all(), 10).await?.items[0].record, record);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn most_held(&self, filter: &Filter, limit: usize) -> Result<Found<StoppedLane>, StoreError> {
        let (mut items, is_complete) = self.store.most_held(filter, limit.min(LARGEST_PAGE)).await?;
        items.sort_by_key(|lane| (Reverse(lane.urgency()), lane.record));
        let limitation = format!("Only the oldest {RANKED} waiting keys were ranked.");
        Ok(Found { items, limitation: (!is_complete).then_some(limitation) })
    }

    /// Counts the records that are held behind these, and that retrying or discarding them would release. One statement
    /// per 10,000 ids.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// println!("{} records wait behind it", admin.held_behind(&[record]).await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn held_behind(&self, records: &[RecordId]) -> Result<u64, StoreError> {
        let mut held = 0;
        for records in records.chunks(LARGEST_PAGE) {
            held += self.store.holdups(records).await?.iter().map(|stop| stop.held).sum::<u64>();
        }
        Ok(held)
    }
}
