//! What has happened to a key: its events, with each handler's outcome.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use uuid::Uuid;

use super::{Admin, HistoryRecord};
use crate::{
    model::record::RecordId,
    store::{KeySearch, StoreError},
};

/// The most records of a page.
pub(super) const MOST_RECORDS: usize = 1_000;
/// The range of ids that is searched for completed records where no index finds them.
pub(super) const SEARCHED_IDS: RecordId = 200_000;
/// Records of an event that were scheduled further apart than this are repeats, and not of one insert.
const TOGETHER: Duration = Duration::from_secs(5);

/// A page of [`Admin::history`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KeyHistory {
    /// The newest first.
    pub events: Vec<HistoryEvent>,
    /// The `before` of the next page, if there are older records.
    pub next: Option<RecordId>,
    /// Sentences that say which records leave a history. Always show them: by default, a delivered record leaves none.
    pub retention: String,
    /// `None` if every row was searched. Otherwise a sentence that says which were.
    pub limitation: Option<String>,
}

/// An event in a [`KeyHistory`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HistoryEvent {
    /// Its identity.
    pub event_id: Uuid,
    /// Its record type.
    pub record_type: String,
    /// The time since it was scheduled.
    pub age: Duration,
    /// One for each handler that still has a record of it, in id order.
    pub records: Vec<HistoryRecord>,
}

impl Admin {
    /// Lists the events of a key, the newest first, from the records, the archive and the dead letters. It reads no
    /// payloads. A page has up to `limit` events, at least one, and up to 1,000 records with ids below `before`. A
    /// replay or a retried dead letter is listed at its own time if other events lie between it and the original.
    ///
    /// ```
    #[doc = include_str!("../doc/failed.txt")]
    /// let history = admin.history("order-42", None, 20).await?;
    /// for event in &history.events {
    ///     for record in &event.records {
    ///         println!("{} to {}: {}", event.record_type, record.handler, record.outcome.as_str());
    ///     }
    /// }
    /// println!("{}", history.retention);
    /// # assert_eq!(history.events[0].records[0].id, record);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn history(
        &self,
        key: &str,
        before: Option<RecordId>,
        limit: usize,
    ) -> Result<KeyHistory, StoreError> {
        // An archived record whose id was reused has a negative one.
        let (mut from, up_to) = (-RecordId::MAX, before.map_or(RecordId::MAX, |id| id.saturating_sub(1)));
        let mut limitation = None;
        if !self.store.has_key_indexes().await? {
            let newest = self.store.history_end().await?.min(up_to);
            if newest > SEARCHED_IDS {
                from = newest - SEARCHED_IDS + 1;
                limitation = Some(format!(
                    "Delivered records were searched only among the {SEARCHED_IDS} ids from {from}, because an index \
                     of schema 12 is missing. Run `keylane migrate`, or create it as in docs/upgrades.md."
                ));
            }
        }
        let search = KeySearch { key, event: None, up_to, completed: from..=up_to, limit: MOST_RECORDS + 1 };
        let (events, next) = page(self.key_records(&search).await?, limit);
        Ok(KeyHistory { events, next, retention: self.describe_retention().await?, limitation })
    }

    /// Each record once, the newest first.
    pub(super) async fn key_records(&self, search: &KeySearch<'_>) -> Result<Vec<HistoryRecord>, StoreError> {
        // No key has this character, and PostgreSQL rejects it.
        if search.key.contains('\0') {
            return Ok(Vec::new());
        }
        let mut found = BTreeMap::<_, HistoryRecord>::new();
        // The later table wins: the record has moved on, and one that became a dead letter is also stored as completed.
        for record in self.store.key_records(search).await? {
            found.insert((Reverse(record.id), record.event_id, record.handler.clone()), record);
        }
        Ok(found.into_values().collect())
    }
}

/// Groups records, which come newest first, and returns the `before` of the next page.
fn page(records: Vec<HistoryRecord>, limit: usize) -> (Vec<HistoryEvent>, Option<RecordId>) {
    let (mut events, mut last) = (Vec::<HistoryEvent>::new(), None);
    let mut taken = 0;
    for run in records.chunk_by(|one, other| one.event_id == other.event_id) {
        let Some(first) = run.first() else { continue };
        // Concurrent producers can interleave the records of their events.
        let begun = events
            .iter()
            .position(|event| event.event_id == first.event_id && event.age.abs_diff(first.age) < TOGETHER);
        let is_full = taken + run.len() > MOST_RECORDS || begun.is_none() && events.len() >= limit;
        // The next page begins below an id, which rows of two tables can share after a truncation.
        if is_full && last.is_some_and(|id| id > first.id) {
            break;
        }
        let run = &run[..run.len().min(MOST_RECORDS)];
        (taken, last) = (taken + run.len(), run.last().map(|record| record.id));
        let oldest_first = run.iter().rev().cloned();
        match begun.and_then(|at| events.get_mut(at)) {
            Some(event) => drop(event.records.splice(..0, oldest_first)),
            None => events.push(HistoryEvent {
                event_id: first.event_id,
                record_type: first.record_type.clone(),
                age: run.last().map_or(first.age, |record| record.age),
                records: oldest_first.collect(),
            }),
        }
    }
    (events, last.filter(|_| taken < records.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::RecordOutcome;

    /// Each record is an id, an event and its age in minutes. Returns the ids of each event, and the next page.
    fn paged(records: &[(RecordId, u128, u64)], limit: usize) -> (Vec<Vec<RecordId>>, Option<RecordId>) {
        let records = records.iter().map(|(id, event, age)| HistoryRecord {
            id: *id,
            event_id: Uuid::from_u128(*event),
            record_type: "order.placed".to_owned(),
            handler: "mail".into(),
            outcome: RecordOutcome::Delivered,
            age: Duration::from_secs(age * 60),
            finished: None,
            due_in: None,
            attempts: 0,
            last_error: None,
        });
        let (events, next) = page(records.collect(), limit);
        (events.iter().map(|event| event.records.iter().map(|record| record.id).collect()).collect(), next)
    }

    #[test]
    fn interleaved_events_are_whole_and_a_replay_is_apart() {
        let records = [(9, 1, 0), (4, 2, 5), (3, 1, 5), (2, 2, 5), (1, 1, 5)];
        assert_eq!(paged(&records, 9), (vec![vec![9], vec![2, 4], vec![1, 3]], None));
        assert_eq!(paged(&records, 0), (vec![vec![9]], Some(9)));
    }

    #[test]
    fn a_page_never_ends_within_an_id() {
        assert_eq!(paged(&[(2, 3, 0), (2, 2, 5), (1, 1, 5)], 1), (vec![vec![2], vec![2]], Some(2)));
    }

    #[test]
    fn only_an_event_that_fills_a_page_is_split() {
        let large = Vec::from_iter((1..=1_001).rev().map(|id| (id, 1, 0)));
        assert_eq!(paged(&large, 9), (vec![Vec::from_iter(2..=1_001)], Some(2)));
        assert_eq!(paged(&[&[(2_000, 2, 0)], &large[..]].concat(), 9), (vec![vec![2_000]], Some(2_000)));
    }
}
