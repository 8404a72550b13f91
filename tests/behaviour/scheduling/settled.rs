//! Waiting for a key.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use keylane::{
    HandlerError, Mode, OnFailure, Outbox, RetryPolicy, SettledError,
    admin::{Explanation, Reason, Status},
    database::Database,
    inner::conditions::{Conditions, Passage, Written},
    partition::Partition,
};
use tokio::{sync::Semaphore, time::Instant};

use crate::{
    guarantees::leases::Paused,
    ledger::{Ledger, Step, dealt, placed, run_of, typed},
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
    let idle =
        (0..).map(|n| format!("it's \\ ö {n}")).find(|key| Partition::of(key) == Partition::of("a")).unwrap();
    // No record can have the second key, which must not spoil the query that it shares.
    let waits = [&idle, "nul\0", &idle].map(|key| outbox.settled(key, 20 * MOMENT));
    futures::future::try_join_all(waits).await.unwrap();
    stage.schedule(&outbox, &run_of(&idle, 1)).await;
    waiting(&outbox, &idle).await;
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

/// Counts the calls of one client, each of which takes a millisecond.
#[derive(Debug, Default)]
struct Calls(AtomicUsize);

impl Conditions for Calls {
    fn meet(&self, _: &'static str) -> Passage {
        self.0.fetch_add(1, SeqCst);
        Passage { before: Duration::from_millis(1), ..Passage::default() }
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wrote(&self, _: Vec<Written>) {}
}

/// More keys wait than one query takes, and the waiter that runs the first query gives up during it.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn waiters_share_their_queries() {
    let (stage, ledger, calls) = (Paused::new(), Ledger::default(), Arc::new(Calls::default()));
    let (worker, events) = (stage.outbox([ledger.keeper("projection")]).await, dealt(1_500, 1));
    stage.schedule(&worker, &events).await;
    let replica = Outbox::builder(stage.pool.under(Arc::<Calls>::clone(&calls))).config(stage.config.clone());
    let replica = replica.build().await.unwrap();
    let impatient = tokio::time::timeout(Duration::ZERO, replica.settled("key-1", LIMIT));
    let waits = futures::future::join_all(events.iter().map(async |event| {
        replica.settled(&event.key, LIMIT).await.unwrap();
        assert_eq!(ledger.done_of(&event.key), [1]);
    }));
    let late_start = async {
        tokio::time::sleep(2 * MOMENT).await;
        worker.start().await.unwrap()
    };
    let (gave_up, _, running) = tokio::join!(biased; impatient, waits, late_start);
    running.shutdown().await;
    assert!(gave_up.is_err() && calls.0.load(SeqCst) < 500, "{calls:?}");
}
