//! Writes outcomes of claims until each is durable, refused or locked.

use std::{collections::BTreeSet, sync::Arc};

use tokio::time::Instant;

use crate::{
    delivery::{lock_probe::LockProbe, signals::NO_TEXT, writes::AFTER_ERROR},
    model::{
        instance::InstanceId,
        record::{Delay, RecordId},
    },
    rules::batch_limit::BatchLimit,
    state::context::InstanceContext,
    store::{ClaimEnd, ClaimOutcome, Store, WriteSet},
    telemetry::{Observers, TroubleCause},
};

/// Writes outcomes of one owner.
#[derive(Clone)]
pub(crate) struct Writer {
    /// Where outcomes are written. Never changes.
    store: Arc<dyn Store>,
    /// Receives the signals. Never changes.
    observers: Observers,
    /// Learns of failed writes.
    context: InstanceContext,
    /// The owner of the claims. Never changes.
    owner: InstanceId,
    /// The most outcomes per transaction. Lowered when one times out.
    limit: BatchLimit,
    locks: LockProbe,
}

/// The result of a write.
#[derive(Debug, Default)]
pub(crate) struct WriteResult {
    /// How many records were still claimed.
    pub(crate) records: usize,
    /// Records whose outcome the database refuses. These outcomes were not written.
    pub(crate) refused: Vec<RecordId>,
    /// Records that another transaction has locked. Their outcomes were not written either.
    pub(crate) locked: BTreeSet<RecordId>,
}

impl WriteResult {
    fn add(&mut self, part: Self) {
        self.records += part.records;
        self.refused.extend(part.refused);
        self.locked.extend(part.locked);
    }
}

/// Why a transaction was not written.
enum Obstacle {
    /// It has timed out. The limit is lower now.
    TooLarge,
    Refused,
    Locked(BTreeSet<RecordId>),
}

impl Writer {
    pub(crate) fn new(
        store: Arc<dyn Store>,
        observers: Observers,
        context: InstanceContext,
        owner: InstanceId,
        locks: LockProbe,
    ) -> Self {
        Self { store, observers, context, owner, limit: BatchLimit::default(), locks }
    }

    /// Writes the outcomes, and tries again while the database is unreachable. A repetition after a lost reply
    /// writes nothing twice. Beside known locks, the rows are probed first.
    pub(crate) async fn write(&mut self, outcomes: &[ClaimOutcome]) -> WriteResult {
        if !self.locks.expects_locks() {
            return self.write_all(outcomes).await;
        }
        let locked = self.locks.find(&WriteSet::of_records(outcomes.iter().map(|outcome| outcome.id))).await;
        self.write_without(outcomes, locked).await
    }

    async fn write_without(&mut self, outcomes: &[ClaimOutcome], locked: BTreeSet<RecordId>) -> WriteResult {
        let free = Vec::from_iter(outcomes.iter().filter(|outcome| !locked.contains(&outcome.id)).cloned());
        let mut written = Box::pin(self.write_all(&free)).await;
        written.locked.extend(locked);
        written
    }

    async fn write_all(&mut self, mut outcomes: &[ClaimOutcome]) -> WriteResult {
        let mut all = WriteResult::default();
        while !outcomes.is_empty() {
            let (part, rest) = outcomes.split_at(self.limit.of(outcomes.len()));
            match self.write_together(part).await {
                Ok(records) => all.records += records,
                Err(Obstacle::TooLarge) => continue,
                Err(Obstacle::Refused) => all.add(Box::pin(self.write_apart(part)).await),
                Err(Obstacle::Locked(locked)) => all.add(self.write_without(part, locked).await),
            }
            outcomes = rest;
        }
        all
    }

    /// Writes the outcomes in one transaction.
    async fn write_together(&mut self, outcomes: &[ClaimOutcome]) -> Result<usize, Obstacle> {
        let (mut pause, first_try) = (AFTER_ERROR.first, Instant::now());
        loop {
            let (began, on_the_clock) = (Instant::now(), self.context.clock().now());
            let error = match self.store.settle_claims(self.owner, outcomes).await {
                Ok(records) => {
                    self.limit.written(outcomes.len(), began.elapsed());
                    return Ok(records);
                }
                Err(error) => error,
            };
            if !self.locks.is_brief(&error, first_try.elapsed()) {
                self.observers.emit(error.signal());
                self.context.call_failed((TroubleCause::Settles, None), on_the_clock, &error);
            }
            if error.timed_out && self.limit.shrink(outcomes.len(), began.elapsed()) {
                return Err(Obstacle::TooLarge);
            }
            if error.may_be_locked() {
                let set = WriteSet::of_records(outcomes.iter().map(|outcome| outcome.id));
                let locked = self.locks.find(&set).await;
                if !locked.is_empty() {
                    return Err(Obstacle::Locked(locked));
                }
            } else if error.is_refusal() {
                return Err(Obstacle::Refused);
            }
            tokio::time::sleep(pause).await;
            pause = AFTER_ERROR.after(pause);
        }
    }

    /// The database refuses an outcome: finds it by halves. Then its error text, the only content of a user, is
    /// replaced. If the database refuses that too, a trigger of the user is the cause.
    async fn write_apart(&mut self, outcomes: &[ClaimOutcome]) -> WriteResult {
        if let [one] = outcomes {
            let bare = without_text(one);
            let records = match bare == *one {
                true => None,
                false => self.write_together(&[bare]).await.ok(),
            };
            let refused = if records.is_some() { Vec::new() } else { vec![one.id] };
            return WriteResult { records: records.unwrap_or_default(), refused, ..WriteResult::default() };
        }
        let (first, second) = outcomes.split_at(outcomes.len() / 2);
        let mut written = self.write_all(first).await;
        let has_met_lock = !written.locked.is_empty();
        written.add(if has_met_lock { self.write(second).await } else { self.write_all(second).await });
        written
    }
}

fn without_text(outcome: &ClaimOutcome) -> ClaimOutcome {
    let mut outcome = outcome.clone();
    if let ClaimEnd::Delay(Delay { error, .. })
    | ClaimEnd::Fail { error, .. }
    | ClaimEnd::CompleteUndelivered { error: Some(error), .. } = &mut outcome.end
    {
        NO_TEXT.clone_into(error);
    }
    outcome
}
