//! Which records a repair reaches, and what becomes of those that a worker has read.

use std::time::Duration;

use keylane::{
    HandlerError, Mode, RawEvent, ScheduleOptions,
    admin::{Failures, Filter, Status},
    database::Database,
    handler::Rate,
};
use tokio::time::{Instant, sleep};

use crate::{
    ledger::{Ledger, Step, dealt, placed, typed},
    recorder::eventually,
    stage::{Stage, until_count, until_empty},
    target::{MemoryTarget, SqlTarget},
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

/// Scans of the usual length would need hours for this gap.
pub(crate) async fn retrying_a_very_old_record_does_not_stall_new_ones<T: SqlTarget + User>(
    stage: &mut Stage<T>,
) {
    let ledger = Ledger::default();
    let calls = ledger.clone();
    let orders = ledger.handler("orders", move |event, _| {
        let has_failed = calls.steps(Step::Failed).iter().any(|call| call.event == *event);
        if event.key.starts_with("old") && !has_failed {
            Err(HandlerError::permanent("declined"))
        } else {
            Ok(())
        }
    });
    let (outbox, running) = stage.run([orders]).await;
    let admin = outbox.admin();
    stage.schedule(&outbox, &[placed("old-1", 1), placed("old-2", 1)]).await;
    until_count(&outbox, Status::Failed, 2).await;
    let skip_ids = match T::Db::NAME {
        "PostgreSQL" => "SELECT setval('{outbox}record_id_seq', 5000000000000)",
        "MySQL" => "ALTER TABLE {outbox}record AUTO_INCREMENT = 5000000000000",
        _ => "UPDATE sqlite_sequence SET seq = 5000000000000",
    };
    stage.execute(skip_ids).await;
    let mut number = 0;
    // Enough fetches to return to scans by id.
    let mut deliver_new_orders = async || {
        for _ in 0..25 {
            number += 1;
            stage.schedule(&outbox, &[placed("new", number)]).await;
            ledger.until(Step::Done, Some("new"), number as usize).await;
        }
    };
    deliver_new_orders().await;
    for record in admin.failed(&Filter::all(), 0, 2).await.unwrap() {
        assert!(admin.retry(record.id).await.unwrap());
        ledger.until(Step::Done, Some(&record.lane.key), 1).await;
        deliver_new_orders().await;
        // While any handler is paused, all fetches are scans.
        admin.publish_handler("mailer", &["mail.requested".to_owned()]).await.unwrap();
        assert!(admin.pause_handler("mailer").await.unwrap());
        deliver_new_orders().await;
    }
    running.shutdown().await;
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
