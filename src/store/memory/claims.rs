//! Claims of records in claimed mode.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use tokio::time::Instant;

use super::{client::RowFault, outbox::Outbox, store::MemoryStore};
use crate::{
    model::{
        instance::{InstanceId, InstanceState},
        record::{Record, RecordId, Status},
    },
    partition::{Partition, PartitionSet},
    rules::claim::Reading,
    store::{
        Allowance, ClaimEnd, ClaimOutcome, ClaimStore, Claimed, Claiming, Completed, Mode, Source,
        StoreError, WriteSet,
    },
};

#[async_trait]
impl ClaimStore for MemoryStore {
    fn has_one_writer(&self) -> bool {
        false
    }

    async fn enter(&self, wanted: Mode) -> Result<Mode, StoreError> {
        self.call("enter", |outbox, _| {
            let is_used = outbox.instances.values().map(|row| row.state).any(InstanceState::is_live);
            if wanted == Mode::Claimed && !is_used && outbox.lanes.is_empty() {
                outbox.mode = Mode::Claimed;
            }
            outbox.mode
        })
        .await
    }

    async fn claim_or_wake(&self, claim: Claiming, woken: &[(RecordId, u8)]) -> Result<Claimed, StoreError> {
        self.call("claim records", |outbox, now| {
            let is_unlocked = |id| self.client.row_fault(id) != Some(RowFault::Locked);
            let is_wanted = |record: &Arc<Record>| {
                claim.handlers.include(&record.delivery.handler) && is_unlocked(record.delivery.id)
            };
            let mut moved = Vec::new();
            let found: Vec<Arc<Record>> = match claim.source {
                _ if !woken.is_empty() => {
                    let waiting = woken.iter().take(claim.limit).filter_map(|(id, token)| {
                        let row = outbox.records.get(*id).filter(|row| row.wait().is_some())?;
                        let is_unchanged = row.lock_token as u8 == *token;
                        moved.extend((!is_unchanged).then_some(*id));
                        is_unchanged.then(|| row.record(*id, now))
                    });
                    waiting.filter(is_wanted).collect()
                }
                Source::Pending(Reading::Ids { from }) => {
                    let pending = outbox.records.scan(PartitionSet::ALL, from..RecordId::MAX, now);
                    pending.filter(is_wanted).take(claim.limit).collect()
                }
                Source::Pending(Reading::Index { from }) => {
                    let partitions = Partition::all().filter(|partition| *partition >= from);
                    let pending = partitions.flat_map(|partition| outbox.records.pending(partition, now));
                    pending.filter(is_wanted).take(claim.limit).collect()
                }
                Source::Record(id) => {
                    let row = outbox.records.get(id).filter(|row| row.is_ready(now) && is_unlocked(id));
                    Vec::from_iter(
                        row.filter(|_| !outbox.cancelling.contains(&id)).map(|row| row.record(id, now)),
                    )
                }
                Source::Due | Source::DueFrom(_) | Source::Suspect | Source::SuspectsBelow(_) => {
                    let first = if let Source::DueFrom(from) = claim.source { from.index() } else { 0 };
                    let due =
                        Partition::all().skip(first).flat_map(|partition| outbox.records.due(partition, now));
                    let is_free = |record: &Arc<Record>| {
                        let run_out = outbox.records.get(record.delivery.id).and_then(|row| row.lock_crashes);
                        let wanted = match claim.source {
                            Source::SuspectsBelow(most) => run_out.is_some_and(|count| count < most),
                            source => run_out.is_some() == (source == Source::Suspect),
                        };
                        wanted && !outbox.cancelling.contains(&record.delivery.id)
                    };
                    due.filter(is_wanted).filter(is_free).take(claim.limit).collect()
                }
            };
            Allowance::new(claim.bytes).take_all(&found)?;
            let (selected, is_full) = (found.len(), found.len() >= claim.limit);
            let mut claimed = Claimed { records: found, selected, is_full, crashes: 0, moved };
            for record in &mut claimed.records {
                let id = record.delivery.id;
                Arc::make_mut(record).delivery.generation =
                    outbox.records.claim(id, claim.owner, claim.lease, now);
            }
            if let (Source::Suspect, Some(first)) = (claim.source, claimed.records.first()) {
                let row = outbox.records.get(first.delivery.id);
                claimed.crashes = row.and_then(|row| row.lock_crashes).unwrap_or_default();
            }
            claimed.records.sort_unstable_by_key(|record| record.delivery.id);
            Ok(claimed)
        })
        .await?
    }

    async fn renew_claims(
        &self,
        owner: InstanceId,
        lease: Duration,
        records: &[RecordId],
    ) -> Result<Vec<RecordId>, StoreError> {
        let set = WriteSet::of_records(records.iter().copied());
        self.write("renew claims", set, &[RowFault::Locked], |outbox, now| {
            let mut lost = Vec::new();
            for id in records {
                let held = outbox.records.get(*id).is_some_and(|row| row.lock_owner == Some(owner));
                match held {
                    true => outbox.records.renew(*id, owner, lease, now),
                    false => lost.push(*id),
                }
            }
            lost
        })
        .await
    }

    async fn settle_claims(&self, owner: InstanceId, outcomes: &[ClaimOutcome]) -> Result<usize, StoreError> {
        let completed = self.completed;
        let set = WriteSet::of_records(outcomes.iter().map(|outcome| outcome.id));
        self.write("settle", set, &[RowFault::Locked, RowFault::Refused], |outbox, now| {
            let written = outcomes.iter().filter(|outcome| outbox.end_claim(owner, outcome, completed, now));
            written.count()
        })
        .await
    }
}

impl Outbox {
    /// Whether this claim of the record is the last, and has not ended.
    pub(super) fn is_claimed(&self, id: RecordId, owner: InstanceId, token: i64) -> bool {
        self.records.get(id).is_some_and(|row| row.lock_owner == Some(owner) && row.lock_token == token)
    }

    /// Writes the outcome of a claim. Returns false if the record has a newer owner.
    fn end_claim(
        &mut self,
        owner: InstanceId,
        ClaimOutcome { id, token, end, .. }: &ClaimOutcome,
        completed: Completed,
        now: Instant,
    ) -> bool {
        if !self.is_claimed(*id, owner, *token) {
            return false;
        }
        let failures = self.records.get(*id).map_or(0, |row| row.attempts);
        let written = match end {
            ClaimEnd::Complete => self.complete(*id, failures, completed, now),
            ClaimEnd::CompleteUndelivered { how, error } => {
                self.records.mark_undelivered(*id, *how, error.clone());
                self.complete(*id, failures, completed, now)
            }
            ClaimEnd::Release => self.records.change(*id, |row| {
                (row.status, row.next_attempt) = match row.failing_since {
                    Some(_) => (Status::Delayed, Some(now)),
                    None => (Status::Pending, None),
                };
            }),
            ClaimEnd::Delay(delay) => self.delay(*id, failures, delay, now),
            ClaimEnd::Fail { error, counted } => self.fail(*id, failures, *counted, error),
        };
        self.records.end_claim(*id);
        written
    }
}
