//! Writes outcomes of claims until each is durable or refused.

use std::sync::Arc;

use tokio::time::Instant;

use crate::{
    delivery::{
        resolve::{FIRST_PAUSE, LAST_PAUSE},
        signals::NO_TEXT,
    },
    model::{instance::InstanceId, record::RecordId},
    rules::batch_limit::BatchLimit,
    state::ownership::Ownership,
    store::{ClaimEnd, ClaimOutcome, ErrorClass, Store, StoreError},
    telemetry::{Observers, Signal, TroubleCause},
};

/// Writes outcomes of one owner.
#[derive(Clone)]
pub(in crate::delivery) struct Writer {
    /// Where outcomes are written. Never changes.
    store: Arc<dyn Store>,
    /// Receives the signals. Never changes.
    observers: Observers,
    /// Learns of failed writes.
    ownership: Ownership,
    /// The owner of the claims. Never changes.
    owner: InstanceId,
    /// The most outcomes per transaction. Lowered when one times out.
    limit: BatchLimit,
}

/// The result of a write.
#[derive(Debug, Default)]
pub(in crate::delivery) struct Written {
    /// How many records were still claimed.
    pub(in crate::delivery) records: usize,
    /// Records whose outcome the database refuses. These outcomes were not written.
    pub(in crate::delivery) refused: Vec<RecordId>,
}

impl Writer {
    pub(in crate::delivery) fn new(
        store: Arc<dyn Store>,
        observers: Observers,
        ownership: Ownership,
        owner: InstanceId,
    ) -> Self {
        Self { store, observers, ownership, owner, limit: BatchLimit::default() }
    }

    /// Writes the outcomes, and tries again while the database is unreachable. A repetition after a lost reply
    /// writes nothing twice.
    pub(in crate::delivery) async fn write(&mut self, mut outcomes: &[ClaimOutcome]) -> Written {
        let mut all = Written::default();
        while !outcomes.is_empty() {
            let (part, rest) = outcomes.split_at(self.limit.of(outcomes.len()));
            let Written { records, refused } = match self.write_together(part).await {
                Ok(records) => Written { records, refused: Vec::new() },
                Err(error) if error.timed_out => continue,
                Err(_) => Box::pin(self.write_apart(part)).await,
            };
            all.records += records;
            all.refused.extend(refused);
            outcomes = rest;
        }
        all
    }

    /// Writes the outcomes as a whole. Returns the error if the database refuses them, or if they have timed out and
    /// the limit is lower now.
    async fn write_together(&mut self, outcomes: &[ClaimOutcome]) -> Result<usize, StoreError> {
        let mut pause = FIRST_PAUSE;
        loop {
            let (began, on_the_clock) = (Instant::now(), self.ownership.clock().now());
            let error = match self.store.settle_claims(self.owner, outcomes).await {
                Ok(records) => {
                    self.limit.written(outcomes.len(), began.elapsed());
                    return Ok(records);
                }
                Err(error) => error,
            };
            self.observers.emit(Signal::StoreFailed { call: error.call, error: error.chain() });
            self.ownership.call_failed((TroubleCause::Settles, None), on_the_clock, &error);
            let gives_up = match error.timed_out {
                true => self.limit.shrink(outcomes.len(), began.elapsed()),
                false => {
                    matches!(error.class, ErrorClass::Record | ErrorClass::Duplicate | ErrorClass::Refused)
                }
            };
            if gives_up {
                return Err(error);
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(LAST_PAUSE);
        }
    }

    /// The database refuses an outcome: finds it by halves. Then its error text, the only content of a user, is
    /// replaced. If the database refuses that too, a trigger of the user is the cause.
    async fn write_apart(&mut self, outcomes: &[ClaimOutcome]) -> Written {
        if let [one] = outcomes {
            let bare = without_text(one);
            let records = match bare == *one {
                true => None,
                false => self.write_together(&[bare]).await.ok(),
            };
            let refused = if records.is_some() { Vec::new() } else { vec![one.id] };
            return Written { records: records.unwrap_or_default(), refused };
        }
        let (first, second) = outcomes.split_at(outcomes.len() / 2);
        let Written { records, mut refused } = self.write(first).await;
        let rest = self.write(second).await;
        refused.extend(rest.refused);
        Written { records: records + rest.records, refused }
    }
}

fn without_text(outcome: &ClaimOutcome) -> ClaimOutcome {
    let mut outcome = outcome.clone();
    if let ClaimEnd::Retry { error, .. } | ClaimEnd::Wait { error, .. } | ClaimEnd::Fail { error, .. } =
        &mut outcome.end
    {
        NO_TEXT.clone_into(error);
    }
    outcome
}
