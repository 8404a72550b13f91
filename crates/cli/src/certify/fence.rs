//! What partitioned mode relies on: an evicted worker writes nothing, and a partition has one owner.

use std::{sync::Arc, time::Duration};

use keylane::{
    RecordId, StoreError,
    database::ErrorClass,
    inner::{Change, FenceRow, SettleError, Settlement, Store},
    partition::Partition,
};
use tokio::time::sleep;

use super::{
    process::Process,
    report::{Checked, Outcome, Verdict, require},
};

/// How long a call gets to reach the lock that pauses it. If the other call overtakes it, the next value is tried.
const HEAD_STARTS: [Duration; 3] =
    [Duration::from_millis(300), Duration::from_secs(1), Duration::from_secs(4)];

/// The call that is paused after it has written the fence row.
#[derive(Clone, Copy, PartialEq, Eq)]
enum First {
    Completion,
    Eviction,
}

pub(super) async fn eviction([mut worker, mut evictor]: [Process; 2]) -> Checked {
    in_sequence(&mut worker, &mut evictor).await?;
    'orders: for first in [First::Completion, First::Eviction] {
        for head_start in HEAD_STARTS {
            if interleave(&mut worker, &mut evictor, first, head_start).await? {
                continue 'orders;
            }
        }
        return Err(
            "a completion and an eviction did not wait for each other: retry when the server is less busy"
                .into(),
        );
    }
    Ok(Verdict::Holds(
        "an evicted worker cannot complete a record, even in a concurrent transaction".to_owned(),
    ))
}

/// Also opens every connection, so that none has to be opened within a head start.
async fn in_sequence(worker: &mut Process, evictor: &mut Process) -> Outcome {
    let fence = FenceRow::of_settler(worker.join(evictor).await?, worker.store.server().await?);
    let (early, late) = (worker.schedule(evictor).await?, worker.schedule(evictor).await?);
    require(complete(&*worker.store, fence, early).await?, "a live worker could not complete a record")?;
    let row =
        format!("SELECT 1 FROM {{outbox}}fence WHERE instance_id = '{}' AND counter = 1", fence.instance);
    require(worker.sql(&row).await?.len() == 1, "a completion did not advance its fence row, or deleted it")?;
    evictor.until_rows(&row, 1).await?;
    require(evictor.store.evict(fence.instance, Some(0)).await?, "a silent worker could not be evicted")?;
    let completed = unless_aborted(complete(&*worker.store, fence.moved(), late).await)?;
    require(completed != Some(true), "a worker completed a record after its eviction")
}

/// Returns whether the two calls met as intended.
async fn interleave(
    worker: &mut Process,
    evictor: &mut Process,
    first: First,
    head_start: Duration,
) -> Outcome<bool> {
    let fence = FenceRow::of_settler(worker.join(evictor).await?, worker.store.server().await?);
    let id = worker.schedule(evictor).await?;
    let (old, new) = (Arc::clone(&worker.store), Arc::clone(&evictor.store));
    // The last write of a completion is to its record, and that of an eviction to the count of changes.
    let (gate, table, row) = match first {
        First::Completion => (worker, "record", id),
        First::Eviction => (evictor, "meta", 1),
    };
    gate.lock(table, &format!("id = {row}")).await?;
    let turn = |call| sleep(if call == first { Duration::ZERO } else { head_start });
    let (completed, inherited, unlocked) = tokio::join!(
        async {
            turn(First::Completion).await;
            complete(&*old, fence, id).await
        },
        async {
            turn(First::Eviction).await;
            let evicted = new.evict(fence.instance, Some(0)).await?;
            Ok(evicted && new.unfinished(100).await?.iter().any(|record| record.id == id))
        },
        async {
            sleep(head_start * 2).await;
            gate.unlock().await
        },
    );
    unlocked?;
    let (Some(completed), Some(inherited)) = (unless_aborted(completed)?, unless_aborted(inherited)?) else {
        return Ok(true);
    };
    require(
        !(completed && inherited),
        "an evicted worker completed a record that its successor had already read",
    )?;
    Ok(if first == First::Completion { completed } else { inherited })
}

pub(super) async fn ownership([mut one, mut other]: [Process; 2]) -> Checked {
    let ids = [one.join(&mut other).await?, other.join(&mut one).await?];
    let view = one.store.view().await?;
    let free = Partition::all().zip(view.claims).find(|(_, claim)| claim.owner.is_none());
    let wanted =
        [free.map(|(partition, claim)| (partition, claim.generation)).ok_or("no partition is free")?];
    let store = Arc::clone(&one.store);
    // Both claims start while the partition is free.
    one.lock("partition", &format!("partition_no = {}", wanted[0].0.number())).await?;
    let (first, second, _) =
        tokio::join!(store.claim(ids[0], &wanted), other.store.claim(ids[1], &wanted), async {
            sleep(HEAD_STARTS[1]).await;
            // A cluster may have aborted the lock's transaction already.
            one.unlock().await
        });
    let owners = [unless_aborted(first)?, unless_aborted(second)?].iter().flatten().flatten().count();
    require(owners == 1, format!("{owners} of two competing workers won the same partition"))?;
    Ok(Verdict::Holds("of two workers that compete for a partition, one wins".to_owned()))
}

async fn complete(store: &dyn Store, fence: FenceRow, id: RecordId) -> Result<bool, StoreError> {
    match store.settle(fence, &[Settlement { id, event: None, failures: 0, change: Change::Complete }]).await
    {
        Ok(settled) => Ok(settled.applied == 1),
        Err(SettleError::Store(error)) => Err(error),
        Err(_) => Ok(false),
    }
}

/// Some engines resolve a conflict by aborting one transaction instead of making it wait, which is as safe.
fn unless_aborted<T>(result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match result {
        Err(error) if error.class == ErrorClass::Retry => Ok(None),
        result => result.map(Some),
    }
}
