//! The stored time since which a record has been failing.

use std::time::Duration;

use keylane::OnFailure;
use keylane::inner::{Change, Due, Repair};
use tokio::time::{Instant, sleep};

use crate::{
    outbox::{Outbox, due_record, retry_after},
    target::Target,
};

const WHILE: Duration = Duration::from_millis(400);
const HOUR: Duration = Duration::from_secs(3_600);
/// SQLite's clock has milliseconds.
const RESOLUTION: Duration = Duration::from_millis(2);

fn held_for(held_for: Duration) -> Change {
    let retry = keylane::inner::Delay::retry(Duration::ZERO, "down".to_owned(), false);
    Change::Delay { delay: keylane::inner::Delay { held_for, ..retry }, stop: true }
}

async fn failing_for<T: Target>(outbox: &Outbox<T>, id: i64) -> Option<Duration> {
    outbox.store.failing_for(&[id]).await.unwrap().remove(&id)
}

pub(crate) async fn a_record_is_failing_from_its_first_failure_until_an_operators_retry<T: Target>(
    outbox: &Outbox<T>,
) {
    let (ids, mut worker) = (outbox.schedule_keys(&["failing", "queued"]).await, outbox.join().await);
    sleep(WHILE).await;
    let first = Instant::now();
    worker.settle([(ids[0], 0, retry_after(Duration::ZERO))]).await;
    sleep(WHILE + RESOLUTION).await;
    worker.settle([(ids[0], 1, retry_after(HOUR))]).await;
    let time = failing_for(outbox, ids[0]).await.unwrap();
    assert!((WHILE..first.elapsed() + RESOLUTION).contains(&time), "{time:?}");
    assert_eq!(failing_for(outbox, ids[1]).await, None);

    worker
        .settle([(
            ids[0],
            2,
            Change::Fail { error: "down".to_owned(), lane: OnFailure::Block, counted: true },
        )])
        .await;
    assert_eq!(outbox.store.still_waiting(&ids).await.unwrap(), [ids[1]]);
    let retried = Instant::now();
    outbox.store.repair(ids[0], &Repair::Retry).await.unwrap();
    assert_eq!(failing_for(outbox, ids[0]).await, None);
    worker.settle([(ids[0], 0, held_for(HOUR))]).await;
    assert!(failing_for(outbox, ids[0]).await.unwrap() < retried.elapsed() + RESOLUTION);
    outbox.store.repair_waiting(&ids, &Repair::Retry).await.unwrap();
    assert_eq!(failing_for(outbox, ids[0]).await, None, "it was retried while it waited");
}

pub(crate) async fn a_circuit_backdates_a_failure_but_not_to_before_the_record_was_due<T: Target>(
    outbox: &Outbox<T>,
) {
    let (mut worker, scheduled) = (outbox.join().await, Instant::now());
    let ids = outbox.schedule_keys(&["held throughout", "queued at first"]).await;
    outbox.schedule(&[due_record("delayed", Due::After(WHILE))]).await;
    sleep(WHILE * 2 + RESOLUTION * 2).await;
    let (delayed, settled) = (outbox.due().await[0].delivery.id, Instant::now());
    worker
        .settle([(ids[0], 0, held_for(HOUR)), (ids[1], 0, held_for(WHILE)), (delayed, 0, held_for(HOUR))])
        .await;
    let expected = [
        (ids[0], WHILE * 2, scheduled),
        (ids[1], WHILE, settled - WHILE),
        (delayed, WHILE, scheduled + WHILE),
    ];
    for (id, least, earliest) in expected {
        let time = failing_for(outbox, id).await.unwrap();
        assert!((least - RESOLUTION..earliest.elapsed() + RESOLUTION).contains(&time), "{id}: {time:?}");
    }
    assert_eq!(outbox.stops().await.len(), 3);
}

pub(crate) async fn the_payload_of_a_retry_is_replaced_only_before_it_is_due<T: Target>(outbox: &Outbox<T>) {
    let (ids, mut worker) = (outbox.schedule_keys(&["waiting", "due"]).await, outbox.join().await);
    worker.settle([(ids[0], 0, retry_after(HOUR)), (ids[1], 0, retry_after(Duration::ZERO))]).await;
    sleep(RESOLUTION).await;
    assert_eq!(outbox.store.repair_waiting(&ids, &Repair::Replace(b"new".to_vec())).await.unwrap(), 1);
    sleep(RESOLUTION).await;
    for (state, is_replaced) in outbox.store.record_states(&ids).await.unwrap().iter().zip([true, false]) {
        let payload = outbox.store.any_record(state.summary.id).await.unwrap().unwrap().payload;
        assert_eq!((payload == b"new", state.due_in), (is_replaced, None));
    }
}

pub(crate) async fn a_deferral_keeps_the_error_of_a_failure_but_not_the_lack_of_a_handler<T: Target>(
    outbox: &Outbox<T>,
) {
    use keylane::inner::{Delay, Wait};

    let (ids, mut worker) = (outbox.schedule_keys(&["failing"]).await, outbox.join().await);
    for (wait, expected) in [(Wait::SlowRetry, Wait::SlowRetry), (Wait::NoHandler, Wait::Retry)] {
        for wait in [Some(wait), None] {
            let delay = Delay { wait, ..Delay::retry(HOUR, "down".to_owned(), false) };
            worker.settle([(ids[0], 0, Change::Delay { delay, stop: false })]).await;
        }
        assert_eq!(outbox.store.record_states(&ids).await.unwrap()[0].wait, Some(expected));
    }
}
