//! Waiting for a key.

use std::{sync::Arc, time::Duration};

use keylane::{
    HandlerError, Mode, OnFailure, Outbox, RetryPolicy, SettledError,
    admin::{Explanation, Reason, Status},
    database::Database,
    partition::Partition,
};
use tokio::sync::Semaphore;

use crate::{
    ledger::{Ledger, Step, placed, run_of, typed},
    recorder::LIMIT,
    stage::{Stage, until_count},
    user::User,
};

const MOMENT: Duration = Duration::from_millis(150);
const HOUR: Duration = Duration::from_secs(3_600);

/// What the key waits for. A busy database may give no reason in time.
async fn waiting<DB: Database>(outbox: &Outbox<DB>, key: &str) -> Vec<Reason> {
    match outbox.settled(key, MOMENT).await {
        Err(SettledError::TimedOut { waiting, .. }) => waiting.iter().map(|found| found.reason).collect(),
        other => panic!("{other:?}"),
    }
}

async fn blocked<DB: Database>(outbox: &Outbox<DB>, key: &str) -> Explanation {
    match outbox.settled(key, LIMIT).await {
        Err(SettledError::Blocked(found)) => *found,
        other => panic!("{other:?}"),
    }
}

pub(crate) async fn a_key_settles_after_its_earlier_records_only<T: User>(stage: &Stage<T>) {
    let (ledger, gates) = (Ledger::default(), Arc::new([(); 2].map(|()| Semaphore::new(0))));
    let (seen, doors) = (ledger.clone(), Arc::clone(&gates));
    let handler = typed("projection", move |event, delivery| {
        let (seen, doors) = (seen.clone(), Arc::clone(&doors));
        async move {
            doors[usize::from(event.number > 1)].acquire().await?.forget();
            seen.push(Step::Done, &event, &delivery);
            Ok(())
        }
    });
    let (worker, running) = stage.run([handler]).await;
    let replica = stage.outbox([]).await;
    let mut work = T::begin(&stage.pool).await;
    replica.schedule_after(&mut work, &placed("a", 9), HOUR).await.unwrap();
    T::commit(work).await;
    replica.settled("a", LIMIT).await.unwrap();

    stage.schedule(&worker, &[placed("a", 1)]).await;
    assert!(!waiting(&replica, "a").await.contains(&Reason::Delayed));
    replica.settled("b", LIMIT).await.unwrap();
    let later = async {
        // Its checks follow the first one of the wait on the same connection.
        waiting(&replica, "a").await;
        stage.schedule(&worker, &[placed("a", 2)]).await;
        gates[0].add_permits(1);
    };
    tokio::join!(biased; replica.settled("a", LIMIT), later).0.unwrap();
    assert_eq!(ledger.done_of("a"), [1]);
    gates[1].add_permits(1);
    running.shutdown().await;
}

pub(crate) async fn a_key_does_not_settle_before_a_retry<T: User>(stage: &Stage<T>) {
    // Without a stop, and in claimed mode, no lane shows that the record is waiting.
    for (key, stop, mode) in
        [("a", true, Mode::Partitioned), ("b", false, Mode::Partitioned), ("c", false, Mode::Claimed)]
    {
        let ledger = Ledger::default();
        let handler = ledger.handler("projection", |_, delivery| match delivery.attempt {
            1 => Err(HandlerError::new("busy")),
            _ => Ok(()),
        });
        let handler = handler.retry(RetryPolicy::fixed(2 * MOMENT)).stop_on_first_failure(stop);
        let outbox = stage.builder().await.config(stage.config.clone().mode(mode)).handler(handler);
        let outbox = outbox.build().await.unwrap();
        let running = outbox.start().await.unwrap();
        stage.schedule(&outbox, &run_of(key, 2)).await;
        outbox.settled(key, LIMIT).await.unwrap();
        assert_eq!(ledger.done_of(key).len(), 2, "{key}");
        running.shutdown().await;
    }
}

pub(crate) async fn a_blocked_or_paused_key_gives_its_reason<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let declining = |id, key: &'static str| {
        ledger.handler(
            id,
            move |event, _| if event.key == key { Err(HandlerError::permanent("declined")) } else { Ok(()) },
        )
    };
    let (outbox, running) = stage
        .run([declining("strict", "a"), declining("lenient", "b").on_failure(OnFailure::Continue)])
        .await;
    stage.schedule(&outbox, &[placed("a", 1), placed("b", 1)]).await;
    let found = blocked(&outbox, "a").await;
    assert_eq!((found.reason, found.error.as_deref()), (Reason::Failed, Some("declined")));
    let shown = format!("{:?}", SettledError::Blocked(found.into()));
    assert!(shown.contains("keylane failed retry"), "{shown}");
    outbox.settled("b", LIMIT).await.unwrap();
    until_count(&outbox, Status::Failed, 2).await;
    running.shutdown().await;

    outbox.admin().pause_handler("strict").await.unwrap();
    stage.schedule(&outbox, &[placed("c", 1)]).await;
    assert_eq!(blocked(&outbox, "c").await.reason, Reason::Paused);
}

pub(crate) async fn a_key_behind_a_long_backlog_is_not_taken_for_settled<T: User>(stage: &Stage<T>) {
    let neighbor =
        (0..).map(|n| format!("k{n}")).find(|key| Partition::of(key) == Partition::of("a")).unwrap();
    let ledger = Ledger::default();
    let outbox = stage.outbox([ledger.keeper("projection")]).await;
    stage.schedule(&outbox, &[run_of(&neighbor, 1_100), run_of("a", 1)].concat()).await;
    waiting(&outbox, "a").await;
    let running = outbox.start().await.unwrap();
    outbox.settled("a", LIMIT).await.unwrap();
    assert_eq!(ledger.done_of("a"), [1]);

    // Reminders of other keys do not get in the way.
    let mut work = T::begin(&stage.pool).await;
    for event in run_of(&neighbor, 1_001) {
        outbox.schedule_after(&mut work, &event, 24 * HOUR).await.unwrap();
    }
    T::commit(work).await;
    outbox.settled("a", LIMIT).await.unwrap();
    running.shutdown().await;
}
