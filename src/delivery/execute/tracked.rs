//! Runs with a tracked call: the beginning of the call is written to the database first. Partitions whose
//! owners have crashed have such runs.

use std::{future::Future, sync::Arc};

use super::{
    context::ExecContext,
    runs::{Runs, Taken},
    task::one,
    tracker::Tracker,
};
use crate::{
    delivery::{outcome::Run, shared_rates::Turn},
    model::record::RecordId,
    partition::Partition,
    rules::crashes::CrashTracking,
    store::StoreError,
};

/// The first record of the run with its partition, if its call is to be tracked. Such a record runs by
/// itself.
pub(super) fn to_track(run: &Run) -> Option<(RecordId, Partition)> {
    let (item, _) = run.lanes.first()?.items.first()?;
    let delivery = &item.record.delivery;
    (item.tracking != CrashTracking::Usual).then_some((delivery.id, delivery.partition))
}

/// Writes the beginning of the call, runs it, and deletes that entry. If the write fails, the run stays
/// untried. Calls that have waited for one slow write would begin together, so each needs a new `turn` of its shared rate.
pub(super) async fn drive_tracked(
    runs: Arc<Runs>,
    (record, partition): (RecordId, Partition),
    tracker: Tracker,
    turn: Option<Turn>,
) {
    if tracker.begin(record, partition).await {
        let has_turn = match turn {
            Some(turn) => turn.renew_if_late(&runs.context.reservations).await,
            None => true,
        };
        let taken = if has_turn { Some(one(Taken::new(runs, 0)).await) } else { None };
        // Before the report, so that the end is written no later than the start of the lane's next call.
        tracker.end(record);
        drop(taken);
    }
}

/// Awaits a call of the store. Returns whether it succeeded; a failure becomes a signal.
pub(super) async fn tell(call: impl Future<Output = Result<(), StoreError>>, context: &ExecContext) -> bool {
    let done = call.await;
    if let Err(error) = &done {
        context.observers.emit(error.signal());
    }
    done.is_ok()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::{sync::mpsc::unbounded_channel, time::Instant};

    use super::*;
    use crate::{
        delivery::{ERROR_PAUSE, fixtures, outcome::Outcome},
        memory::{Fault, MemoryPool},
        model::instance::InstanceId,
    };

    #[tokio::test(start_paused = true)]
    async fn without_the_entry_of_its_beginning_a_call_is_not_made() {
        for (faults, called) in [(0, 1), (1, 0)] {
            let (pool, calls) = (MemoryPool::new(), Arc::new(AtomicUsize::new(0)));
            pool.fail_next("track call", faults, Fault::NotApplied);
            let (ownership, count) = (fixtures::owning_all(), Arc::clone(&calls));
            let registry = fixtures::registry(move |_| {
                count.fetch_add(1, Ordering::Relaxed);
                Ok(())
            });
            let (done, mut reports) = unbounded_channel();
            let entry = Arc::clone(registry.entry("h", "t").unwrap());
            let context = Arc::new(fixtures::context(&ownership));
            let (mut runs, of) = (Runs::new(context, done), (1, Partition::of("a")));
            runs.push(Run::new(entry, fixtures::lanes(&ownership, 1)), None, 1);
            let (writer, began) = (
                Tracker::start(fixtures::store(&pool), InstanceId::generate(), Default::default()),
                Instant::now(),
            );
            drive_tracked(Arc::new(runs), of, writer, None).await;
            assert_eq!(calls.load(Ordering::Relaxed), called);
            let untried = matches!(reports.try_recv().unwrap().runs[0].lanes[0].items[0].1, Outcome::Untried);
            assert_eq!((untried, began.elapsed() >= ERROR_PAUSE), (called == 0, called == 0));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_call_of_a_suspect_is_tracked() {
        let ownership = fixtures::owning_all();
        let tracked = |tracking| {
            let mut run = fixtures::run(&ownership, 1);
            run.lanes[0].items[0].0.tracking = tracking;
            to_track(&run)
        };
        assert_eq!(tracked(CrashTracking::Usual), None);
        let found = Some((1, Partition::of("a")));
        assert_eq!((tracked(CrashTracking::Tracked), tracked(CrashTracking::Alone)), (found, found));
    }
}
