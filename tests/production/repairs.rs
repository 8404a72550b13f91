//! Which records a repair reaches, and what becomes of those that a worker has read.

use std::time::Duration;

use keylane::{
    HandlerError, Mode, RawEvent, ScheduleOptions,
    admin::{Failures, Filter},
    handler::Rate,
};
use tokio::time::{Instant, sleep};

use crate::{
    ledger::{Ledger, Step, dealt, typed},
    recorder::eventually,
    stage::{Stage, until_empty},
    target::MemoryTarget,
    user::User,
};

pub(crate) async fn bulk_repairs_reach_an_undecodable_record<T: User>(stage: &mut Stage<T>) {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        stage.config.mode = mode;
        let outbox = stage.outbox([Ledger::default().keeper("mail")]).await;
        let (admin, event) = (outbox.admin(), RawEvent::new("order.placed", "order-1", "null"));
        outbox
            .transaction(async |tx| outbox.schedule_raw(tx, event, ScheduleOptions::new()).await)
            .await
            .unwrap();
        let held = async || {
            let running = outbox.start().await.unwrap();
            let held =
                eventually("the hold", async || admin.held(&Filter::all(), 0, 1).await.unwrap().pop()).await;
            running.shutdown().await;
            [held.id, held.id]
        };
        assert_eq!(admin.retry_records(Failures::Records, &held().await).await.unwrap(), 1);
        assert_eq!(admin.discard_records(Failures::Records, &held().await).await.unwrap(), 1);
        until_empty(&outbox).await;
    }
}

/// Discards due records while a slow handler works through them. Returns how many it has called, and the last such call's
/// delay after the discard.
async fn discard_during_a_drain<T: User>(stage: &Stage<T>, keys: u32, is_retry: bool) -> (usize, Duration) {
    let ledger = Ledger::default();
    let calls = ledger.clone();
    let slow = typed("slow", move |event, delivery| {
        let calls = calls.clone();
        async move {
            if is_retry && delivery.attempt == 1 {
                return Err(HandlerError::new("down"));
            }
            calls.push(Step::Began, &event, &delivery);
            sleep(Duration::from_millis(200)).await;
            Ok(())
        }
    });
    let slow = if keys > 1 && !is_retry { slow.rate(Rate::per_second(5)) } else { slow.concurrency(1) };
    let outbox = stage.outbox([slow]).await;
    let (events, soon) = (dealt(keys, 200 / keys), ScheduleOptions::new().after(Duration::from_millis(1)));
    outbox.transaction(async |tx| outbox.schedule_all_with(tx, &events, soon).await).await.unwrap();
    let running = outbox.start().await.unwrap();
    ledger.until(Step::Began, None, 2).await;
    let (kept, discarded): (Vec<_>, Vec<_>) = (1..=200).partition(|id| id % 50 == 0);
    assert!(outbox.admin().discard_records(Failures::Records, &discarded).await.unwrap() > 100);
    let discarded_at = Instant::now();
    until_empty(&outbox).await;
    running.shutdown().await;
    let (of_kept, late): (Vec<_>, Vec<_>) =
        ledger.all().into_iter().partition(|call| kept.contains(&call.delivery.id));
    assert_eq!(of_kept.len(), kept.len());
    (late.len(), late.iter().map(|call| call.at - discarded_at).max().unwrap_or_default())
}

pub(crate) async fn discarded_records_leave_the_memory_of_their_worker<T: User>(stage: &mut Stage<T>) {
    let (calls, _) = discard_during_a_drain(stage, 1, false).await;
    assert!(calls < 100, "{calls} calls of discarded records");
}

#[tokio::test(start_paused = true)]
async fn no_call_starts_later_than_a_poll_interval_after_a_discard() {
    for (keys, is_retry) in [(1, false), (200, false), (200, true)] {
        let mut stage = Stage::<MemoryTarget>::open().await.unwrap();
        stage.config.delivery.poll_interval = Duration::from_secs(2);
        let (_, latest) = discard_during_a_drain(&stage, keys, is_retry).await;
        assert!(latest <= stage.config.delivery.poll_interval, "{latest:?} with {keys} keys");
    }
}
