//! Cancelling all events of a type under one key.

use std::time::Duration;

use keylane::{
    Outbox, OutboxEvent, Record, ScheduleError, ScheduleOptions, handlers, outbox_handler,
    testing::{make_due, scheduled},
};

use crate::{
    ledger::{Cancelled, Ledger, Placed, placed},
    stage::Stage,
    user::User,
};

const HOUR: Duration = Duration::from_secs(3_600);

#[outbox_handler(id = "audit", every)]
async fn audit(_: &Record) -> anyhow::Result<()> {
    Ok(())
}

#[derive(serde::Serialize, serde::Deserialize, OutboxEvent)]
#[outbox(record_type = "reminder", key = "a", constant_key)]
struct Lowercase {}

#[derive(serde::Serialize, serde::Deserialize, OutboxEvent)]
#[outbox(record_type = "Reminder", key = "a", constant_key)]
struct Uppercase {}

/// Schedules for later, and returns whether the dedup key was free.
async fn remind<T: User>(outbox: &Outbox<T::Db>, event: Placed, dedup_key: &str) -> bool {
    let options = ScheduleOptions::new().after(HOUR).dedup_key(dedup_key);
    !outbox.transaction(async |tx| outbox.schedule_with(tx, &event, options).await).await.unwrap().duplicate
}

pub(crate) async fn a_type_is_cancelled_only_under_its_key_and_before_it_is_due<T: User>(stage: &Stage<T>) {
    let [audit] = handlers![audit];
    let outbox = stage.outbox([audit, Ledger::default().keeper("mail")]).await;
    assert!(remind::<T>(&outbox, placed("a", 1), "due").await);
    make_due(&outbox).await.unwrap();
    assert!(remind::<T>(&outbox, placed("a", 2), "later").await);
    let mut work = T::begin(&stage.pool).await;
    outbox.schedule(&mut work, &placed("a", 3)).await.unwrap();
    outbox.schedule_after(&mut work, &placed("a", 4), 2 * HOUR).await.unwrap();
    outbox.schedule_after(&mut work, &placed("b", 5), HOUR).await.unwrap();
    outbox.schedule_after(&mut work, &Cancelled { key: "a".into() }, HOUR).await.unwrap();
    outbox.schedule_after(&mut work, &Lowercase {}, HOUR).await.unwrap();
    T::commit(work).await;

    let mut work = T::begin(&stage.pool).await;
    assert_eq!(outbox.cancel_type::<Placed>(&mut work, "a").await.unwrap(), 4);
    T::rollback(work).await;
    assert_eq!(scheduled::<Placed>(&outbox).await.unwrap().len(), 5);

    let mut work = T::begin(&stage.pool).await;
    outbox.schedule_after(&mut work, &placed("a", 6), HOUR).await.unwrap();
    assert_eq!(outbox.cancel_type::<Placed>(&mut work, "a").await.unwrap(), 6, "its own event too");
    assert_eq!(outbox.cancel_type::<Placed>(&mut work, "a").await.unwrap(), 0);
    assert_eq!(outbox.cancel_type::<Uppercase>(&mut work, "a").await.unwrap(), 0);
    assert_eq!(outbox.cancel_type::<Lowercase>(&mut work, "a").await.unwrap(), 1);
    let refused = outbox.cancel_type::<Placed>(&mut work, "").await.unwrap_err();
    assert!(matches!(refused, ScheduleError::EmptyKey), "{refused}");
    T::commit(work).await;
    assert_eq!(scheduled::<Placed>(&outbox).await.unwrap(), [placed("a", 1), placed("a", 3), placed("b", 5)]);
    assert_eq!(scheduled::<Cancelled>(&outbox).await.unwrap().len(), 1);
    assert!(remind::<T>(&outbox, placed("a", 7), "later").await);
    assert!(!remind::<T>(&outbox, placed("a", 8), "due").await);
}

/// At REPEATABLE READ, InnoDB still finds the event that the other transaction has cancelled.
pub(crate) async fn dedup_keys_are_freed_although_another_cancel_came_first<T: User>(stage: &Stage<T>) {
    let outbox = stage.outbox([Ledger::default().keeper("mail")]).await;
    assert!(remind::<T>(&outbox, placed("a", 1), "first").await);
    assert!(remind::<T>(&outbox, placed("a", 2), "second").await);
    let mut late = T::begin(&stage.pool).await;
    assert_eq!(outbox.cancel_type::<Placed>(&mut late, "takes-a-snapshot").await.unwrap(), 0);
    assert_eq!(
        outbox.transaction(async |tx| outbox.cancel_dedup_key(tx, "a", "first").await).await.unwrap(),
        1
    );
    assert!(remind::<T>(&outbox, placed("b", 3), "first").await);

    assert_eq!(outbox.cancel_type::<Placed>(&mut late, "a").await.unwrap(), 1);
    T::commit(late).await;
    assert!(remind::<T>(&outbox, placed("a", 4), "second").await);
    assert!(!remind::<T>(&outbox, placed("a", 5), "first").await, "another event has taken it");
}

pub(crate) async fn concurrent_replacements_leave_at_most_one_event_each<T: User>(stage: &Stage<T>) {
    let outbox = stage.outbox([Ledger::default().keeper("mail")]).await;
    let replace = async |rounds: u32| {
        for number in 0..rounds {
            let mut work = T::begin(&stage.pool).await;
            outbox.cancel_type::<Placed>(&mut work, "a").await.unwrap();
            outbox.schedule_after(&mut work, &placed("a", number), HOUR).await.unwrap();
            T::commit(work).await;
        }
    };
    futures::future::join_all([20; 4].map(&replace)).await;
    let left = scheduled::<Placed>(&outbox).await.unwrap().len();
    assert!((1..=4).contains(&left), "{left}");
    replace(1).await;
    assert_eq!(scheduled::<Placed>(&outbox).await.unwrap(), [placed("a", 0)]);
}
