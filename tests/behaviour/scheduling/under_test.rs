//! Delays and rates in a user's tests.

use std::time::{Duration, SystemTime};

use keylane::{
    HandlerError, Mode, ScheduleOptions,
    admin::Status,
    handler::Rate,
    testing::{make_due, run_until_idle, scheduled_events},
};
use tokio::time::Instant;

use crate::{
    ledger::{Cancelled, Ledger, Placed, dealt, placed, run_of, typed},
    stage::Stage,
    target::MemoryTarget,
    user::User,
};

const HOUR: Duration = Duration::from_secs(3_600);

pub(crate) async fn scheduled_events_show_their_key_headers_and_delay<T: User>(stage: &Stage<T>) {
    let outbox = stage.outbox(["mail", "audit"].map(|id| Ledger::default().keeper(id))).await;
    let options = ScheduleOptions::new().key("customer-7").header("tenant", "acme").after(HOUR);
    let later = outbox.transaction(async |tx| outbox.schedule_with(tx, &placed("a", 1), options).await);
    let later = later.await.unwrap();
    stage.schedule(&outbox, &[placed("b", 2)]).await;

    let [first, second] = &scheduled_events::<Placed>(&outbox).await.unwrap()[..] else { panic!("not two") };
    assert_eq!((&first.event, first.event_id), (&placed("a", 1), later.event_id));
    assert_eq!((&*first.key, &*first.headers["tenant"]), ("customer-7", "acme"));
    assert!(first.due_in.is_some_and(|left| HOUR / 2 < left && left <= HOUR), "{first:?}");
    assert_eq!((&*second.key, second.headers.len(), second.due_in), ("b", 0, None));
    assert!(scheduled_events::<Cancelled>(&outbox).await.unwrap().is_empty());
    make_due(&outbox).await.unwrap();
    let due = scheduled_events::<Placed>(&outbox).await.unwrap().pop().unwrap();
    assert_eq!((due.event_id, &due.key, &due.headers), (first.event_id, &first.key, &first.headers));
    assert_eq!(due.due_in, None);
}

pub(crate) async fn an_event_that_is_made_due_keeps_its_deadline<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let outbox = stage.outbox([ledger.keeper("mail")]).await;
    let options = ScheduleOptions::new().after(HOUR).expires_after(2 * HOUR);
    outbox.transaction(async |tx| outbox.schedule_with(tx, &placed("a", 1), options).await).await.unwrap();
    make_due(&outbox).await.unwrap();
    assert_eq!(run_until_idle(&outbox).await.unwrap().records, []);
    assert!(ledger.all()[0].delivery.expires_in > Some(HOUR));
}

pub(crate) async fn events_that_are_made_due_keep_their_order<T: User>(stage: &Stage<T>) {
    let (ledger, now) = (Ledger::default(), SystemTime::now());
    let outbox = stage.outbox([ledger.keeper("mail")]).await;
    make_due(&outbox).await.unwrap();
    let schedule = async |number: u32, hours: u32| {
        let (event, at) = (placed("a", number), now + hours * HOUR);
        outbox.transaction(async |tx| outbox.schedule_at(tx, &event, at).await).await.unwrap();
    };
    schedule(1, 9).await;
    make_due(&outbox).await.unwrap();
    for (number, hours) in [(7, 24 * 365), (4, 2), (3, 1), (5, 2), (6, 2)] {
        schedule(number, hours).await;
    }
    stage.schedule(&outbox, &[placed("a", 2)]).await;
    make_due(&outbox).await.unwrap();
    schedule(8, 1).await;
    assert_eq!(run_until_idle(&outbox).await.unwrap().records, [(Status::Delayed, 1)]);
    assert_eq!(ledger.done_of("a"), [1, 2, 3, 4, 5, 6, 7]);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_rate_is_ignored_only_while_running_until_idle() {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        let (mut stage, ledger) = (Stage::<MemoryTarget>::open().await.unwrap(), Ledger::default());
        stage.config.mode = mode;
        let outbox = stage.outbox([ledger.keeper("mail").rate(Rate::per_minute(1))]).await;
        // At this rate they would outlast the two minutes that the helper waits.
        stage.schedule(&outbox, &dealt(5, 1)).await;
        assert_eq!(run_until_idle(&outbox).await.unwrap().records, []);

        let (running, began) = (outbox.start().await.unwrap(), Instant::now());
        stage.schedule(&outbox, &dealt(2, 1)).await;
        ledger.until_done(7).await;
        assert!(began.elapsed() >= Duration::from_secs(60), "{mode:?}");
        running.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn endless_deferrals_are_named_in_the_error() {
    let stage = Stage::<MemoryTarget>::open().await.unwrap();
    let outbox =
        stage.outbox([typed("mail", async |_, _| Err(HandlerError::new("night").deferred(HOUR)))]).await;
    stage.schedule(&outbox, &run_of("a", 1)).await;
    let error = run_until_idle(&outbox).await.unwrap_err().to_string();
    assert!(error.contains("defers"), "{error}");
}
