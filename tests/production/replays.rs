//! A replay repeats what the handler has completed: each event once, in the order of its delivery.

use std::time::Duration;

use keylane::{
    Completed, HandlerError, Mode, ScheduleOptions,
    admin::{Admin, Filter},
};

use crate::{
    ledger::{Ledger, placed},
    monitoring::{HOUR, until},
    stage::Stage,
    user::User,
};

async fn replay(admin: &Admin) -> u64 {
    let (mut replay, mut count) = (admin.replay(&Filter::all(), HOUR).await.unwrap(), 0);
    while let Some(records) = replay.step().await.unwrap() {
        count += records;
    }
    count
}

async fn until_idle(admin: &Admin) {
    let is_idle =
        |of: &keylane::admin::Overview| of.backlog.counts().iter().all(|(_, count)| count.value == 0);
    until(admin, "an empty backlog", is_idle).await;
}

pub(crate) async fn a_replay_repeats_each_kept_delivery_once_in_order<T: User>(stage: &mut Stage<T>) {
    repeats_each_delivery(stage, Completed::Keep).await;
}

pub(crate) async fn a_replay_repeats_each_archived_delivery_once_in_order<T: User>(stage: &mut Stage<T>) {
    repeats_each_delivery(stage, Completed::Archive).await;
}

/// Event 2 is delayed, and event 4 becomes a dead letter.
async fn repeats_each_delivery<T: User>(stage: &mut Stage<T>, completed: Completed) {
    stage.config.retention.completed = completed;
    let ledger = Ledger::default();
    let handler = ledger.handler("books", |event, _| match event.number {
        4 => Err(HandlerError::permanent("no")),
        _ => Ok(()),
    });
    let (outbox, _running) = stage.run([handler.dead_letter_table()]).await;
    let admin = outbox.admin();
    let scheduled = outbox.transaction(async |tx| {
        outbox.schedule(tx, &placed("a", 1)).await?;
        outbox.schedule_after(tx, &placed("a", 2), Duration::from_secs(3)).await?;
        outbox.schedule_all(tx, &[placed("a", 3), placed("a", 4)]).await
    });
    scheduled.await.unwrap();
    ledger.until_done(3).await;
    until_idle(&admin).await;
    let delivered = ledger.done_of("a");
    for round in 2..=4 {
        assert_eq!(replay(&admin).await, 3, "round {round}");
        until_idle(&admin).await;
        assert_eq!(ledger.done_of("a"), delivered.repeat(round));
    }
}

/// Event 2 expires and event 3 fails. An operator discards both dead letters.
pub(crate) async fn a_replay_leaves_out_what_a_fallback_has_completed<T: User>(stage: &mut Stage<T>) {
    let (ledger, mut delivered) = (Ledger::default(), 0);
    for mode in [Mode::Partitioned, Mode::Claimed] {
        for completed in [Completed::Keep, Completed::Archive] {
            (stage.config.mode, stage.config.retention.completed) = (mode, completed);
            let handler = ledger.handler("books", |event, _| match event.number {
                3 => Err(HandlerError::permanent("no")),
                _ => Ok(()),
            });
            let outbox = stage.outbox([handler.dead_letter_table()]).await;
            let scheduled = outbox.transaction(async |tx| {
                let expiring = ScheduleOptions::new().expires_after(Duration::from_millis(1));
                outbox.schedule(tx, &placed("a", 1)).await?;
                outbox.schedule_with(tx, &placed("a", 2), expiring).await?;
                outbox.schedule(tx, &placed("a", 3)).await
            });
            scheduled.await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
            let (admin, running) = (outbox.admin(), outbox.start().await.unwrap());
            until_idle(&admin).await;
            assert_eq!(admin.discard_dead_letters(&Filter::all(), 0).await.unwrap().next, None);
            delivered += 1;
            assert_eq!(replay(&admin).await, delivered, "{mode:?}, {completed:?}");
            until_idle(&admin).await;
            running.shutdown().await;
        }
    }
    assert_eq!(ledger.done_of("a"), [1; 14]);
}
