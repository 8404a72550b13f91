//! Crowds of stopped keys, and batches that time out: the work of each statement stays bounded.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use keylane::{
    HandlerError, Mode, RetryPolicy, Signal,
    admin::{Filter, Status},
    partition::Partition,
};
use tokio::time::sleep;

use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Placed, Step, dealt, placed, run_of, typed},
    recorder::eventually,
    stage::{Stage, until_count, until_empty},
    target::{MariaDbTarget, PostgresTarget, SqlTarget},
    user::User,
};

/// More stops than one poll reads again.
const CROWD: u32 = 2_500;

pub(crate) async fn repairs_are_noticed_among_many_blocked_keys<T: User>(stage: &Stage<T>) {
    let refuses = Ledger::default().handler("h", |_, _| Err(HandlerError::permanent("no")));
    let (outbox, running) = stage.run([refuses]).await;
    let events = [dealt(CROWD, 1), run_of("long", 1_200), run_of("short", 3)].concat();
    stage.schedule(&outbox, &events).await;
    until_count(&outbox, Status::Held, 1_201).await;
    until_count(&outbox, Status::Failed, u64::from(CROWD) + 2).await;
    running.shutdown().await;

    let ledger = Ledger::default();
    let (outbox, running) = stage.run([ledger.keeper("h")]).await;
    stage.schedule(&outbox, &[dealt(CROWD, 1), vec![placed("free", 1)]].concat()).await;
    until_count(&outbox, Status::Held, 1_201 + u64::from(CROWD)).await;
    let operator = stage.outbox([]).await;
    assert_eq!(operator.admin().discard_all(&Filter::all().key("long"), 0).await.unwrap().next, None);
    assert_eq!(operator.admin().retry_all(&Filter::all().key("short"), 0).await.unwrap().next, None);
    ledger.until_done(1_199 + 3 + 1).await;
    running.shutdown().await;
    assert_eq!(ledger.done_of("long"), Vec::from_iter(2..=1_200));
    assert_eq!((ledger.done_of("short"), ledger.steps(Step::Began).len()), (vec![1, 2, 3], 1_203));
}

/// PostgreSQL counts the rows that are read from each table.
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_poll_reads_a_bounded_number_of_rows() {
    const STOPS: i64 = 40_000;
    let mut stage = Stage::<PostgresTarget>::open().await.unwrap();
    stage.config.delivery.poll_interval = Duration::from_millis(200);
    stage.config.monitoring.sample_interval = s(3_600);
    let fill = format!(
        "INSERT INTO {{outbox}}record (event_id, partition_no, record_key, handler, record_type, payload, status, next_attempt_at) \
         SELECT gen_random_uuid(), n % 256, 'key-' || n, 'h', 'order.placed', '', 2 + n / 256 % 2 * 2, now() + interval '1 day' \
         FROM generate_series(1, {STOPS}) n; \
         INSERT INTO {{outbox}}lane (partition_no, record_key, handler, reason, record_id) \
         SELECT partition_no, record_key, handler, CASE status WHEN 2 THEN 'blocked' ELSE 'retrying' END, id FROM {{outbox}}record; \
         ANALYZE {{outbox}}record, {{outbox}}lane"
    );
    stage.execute(&fill).await;
    let ledger = Ledger::default();
    let (outbox, running) = stage.run([ledger.keeper("h")]).await;
    stage.schedule(&outbox, &(0..200).map(|key| placed(&format!("new-{key}"), 1)).collect::<Vec<_>>()).await;
    ledger.until_done(200).await;
    let number = async |query: &str| {
        let query = format!("SELECT {query} schemaname = '{}'", stage.unique());
        PostgresTarget::number(&mut PostgresTarget::connection(&stage.pool).await, query).await
    };
    let rows = "sum(seq_tup_read + idx_tup_fetch)::int8 FROM pg_stat_user_tables WHERE";
    // Each poll searches each partition for due records once.
    let polls = "idx_scan / 256 FROM pg_stat_user_indexes WHERE indexrelname = 'outbox_record_delayed' AND";
    let after_polls = async |count| {
        let until = number(polls).await + count;
        let polled =
            eventually("polls", async || Some(number(polls).await).filter(|polls| *polls >= until)).await;
        (polled, number(rows).await)
    };
    let (before, after) = (after_polls(30).await, after_polls(10).await);
    let per_poll = (after.1 - before.1) / (after.0 - before.0);
    running.shutdown().await;
    let delayed = "idx_tup_read FROM pg_stat_user_indexes WHERE indexrelname = 'outbox_record_delayed' AND";
    assert!(number(delayed).await < STOPS, "records that are not due are not read");
    // On a stalled machine each poll may come with an audit, which reads 25,000 rows.
    assert!(per_poll < STOPS, "{per_poll} rows per poll");
    stage.erase().await;
}

/// InnoDB has no index of the held records of one lane, and a pass for each would read millions of rows. All keys share a
/// partition, as 4,000 of a million would.
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_keys_of_a_group_resume_at_once() {
    const KEYS: usize = 4_000;
    let mut stage = Stage::<MariaDbTarget>::open().await.unwrap();
    // Polls and samples read the stopped keys too, and a slow machine makes more of them.
    stage.config.delivery.poll_interval = s(1);
    stage.config.monitoring.sample_interval = s(3_600);
    let keys = (0..).map(|number| format!("{number}")).filter(|key| Partition::of(key) == Partition::of("0"));
    let events: Vec<Placed> = keys.take(KEYS).map(|key| placed(&key, 1)).collect();
    let (members, calls) = (["a", "b", "c"], Arc::new(AtomicUsize::new(0)));
    let down = |id| typed(id, |_, _| std::future::ready(Err(HandlerError::unavailable(s(600)))));
    let (outbox, running) = stage.run(members.map(|id| down(id).group("orders"))).await;
    stage.schedule(&outbox, &events).await;
    until_count(&outbox, Status::Held, 2 * KEYS as u64).await;
    running.shutdown().await;
    stage.execute("UPDATE {outbox}record SET next_attempt_at = created_at WHERE status = 4").await;
    stage.execute("SET GLOBAL userstat = 1").await;
    let rows_read = async || {
        let query = format!(
            "SELECT CAST(coalesce(sum(rows_read), 0) AS SIGNED) FROM information_schema.table_statistics \
             WHERE table_name = '{}record'",
            stage.tables.prefix()
        );
        MariaDbTarget::number(&mut MariaDbTarget::connection(&stage.pool).await, query).await as usize
    };
    let before = rows_read().await;
    let up = |id| {
        let calls = Arc::clone(&calls);
        typed(id, move |_, _| {
            calls.fetch_add(1, Relaxed);
            std::future::ready(Ok(()))
        })
    };
    let (outbox, running) = stage.run(members.map(|id| up(id).group("orders"))).await;
    // Polling the table all along would add to the count.
    eventually("all calls", async || (calls.load(Relaxed) >= members.len() * KEYS).then_some(())).await;
    until_empty(&outbox).await;
    running.shutdown().await;
    let per_key = (rows_read().await - before) / KEYS;
    assert!((members.len()..KEYS / 8).contains(&per_key), "{per_key} rows were read per key");
    stage.erase().await;
}

/// A server on which a trigger can make each deleted record take 20 ms.
pub(crate) trait Slow: SqlTarget + User {
    const SLOW_DOWN: &str;
}

impl Slow for PostgresTarget {
    const SLOW_DOWN: &str = "CREATE FUNCTION {outbox}slow() RETURNS trigger LANGUAGE plpgsql AS \
        $$BEGIN PERFORM pg_sleep(0.02); RETURN OLD; END$$; \
        CREATE TRIGGER slow BEFORE DELETE ON {outbox}record FOR EACH ROW EXECUTE FUNCTION {outbox}slow()";
}

impl Slow for MariaDbTarget {
    const SLOW_DOWN: &str =
        "CREATE TRIGGER {outbox}slow BEFORE DELETE ON {outbox}record FOR EACH ROW DO SLEEP(0.02)";
}

/// The batch handler ends all records at once, and deleting them all takes twice the time limit.
async fn slow_stage<T: Slow>(
    stage: &Stage<T>,
    adapt: impl FnOnce(&mut keylane::Config),
) -> keylane::Outbox<T::Db> {
    struct All;

    impl keylane::BatchHandler for All {
        type Event = Placed;

        async fn handle(&self, events: Vec<Placed>, _: &[&keylane::Delivery]) -> keylane::BatchResults {
            let result =
                |event: &Placed| if event.number > 0 { Ok(()) } else { Err(HandlerError::permanent("no")) };
            events.iter().map(result).collect()
        }
    }

    stage.execute(T::SLOW_DOWN).await;
    let mut config = stage.config.clone();
    config.database.call_timeout = s(1);
    adapt(&mut config);
    let handler = keylane::Registration::mixed_batch("h", 100, All);
    stage.builder().await.config(config).handler(handler).build().await.unwrap()
}

async fn drain<T: Slow>(stage: &Stage<T>, mode: Mode) {
    let outbox = slow_stage(stage, |config| config.mode = mode).await;
    stage.schedule(&outbox, &dealt(100, 1)).await;
    let running = outbox.start().await.unwrap();
    until_empty(&outbox).await;
    running.shutdown().await;
    assert!(stage.signals.count(|signal| matches!(signal, Signal::StoreFailed { call: "settle", .. })) > 0);
}

pub(crate) async fn a_settle_that_times_out_shrinks<T: Slow>(stage: &Stage<T>) {
    drain(stage, Mode::Partitioned).await;
}

pub(crate) async fn a_write_of_claims_that_times_out_shrinks<T: Slow>(stage: &Stage<T>) {
    drain(stage, Mode::Claimed).await;
}

pub(crate) async fn a_repair_or_purge_that_times_out_shrinks<T: Slow>(stage: &Stage<T>) {
    let outbox = slow_stage(stage, |config| {
        (config.retention.completed, config.retention.completed_for) =
            (keylane::Completed::Keep, Duration::ZERO);
    });
    let (outbox, failing) = (outbox.await, (0..100).map(|key| placed(&format!("bad-{key}"), 0)));
    let running = outbox.start().await.unwrap();
    stage.schedule(&outbox, &failing.chain(run_of("good", 100)).collect::<Vec<_>>()).await;
    until_count(&outbox, Status::Failed, 100).await;
    until_count(&outbox, Status::Pending, 0).await;
    running.shutdown().await;
    assert_eq!(outbox.admin().discard_all(&Filter::all(), 0).await.unwrap().changed, 100);
    outbox.admin().purge().await.unwrap();
    until_empty(&outbox).await;
}

/// The retries of 400 keys are due again long before all of them have been made.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn endless_retries_starve_neither_each_other_nor_new_records() {
    endless_retries(keylane::Mode::Partitioned).await;
    endless_retries(keylane::Mode::Claimed).await;
}

async fn endless_retries(mode: keylane::Mode) {
    let (mut stage, ledger) = (Paused::new(), Ledger::default());
    stage.config.mode = mode;
    (stage.config.delivery.batch_size, stage.config.delivery.max_in_flight) = (20, 80);
    let kept = ledger.clone();
    let handler = typed("h", move |event: Placed, delivery| {
        let ledger = kept.clone();
        async move {
            sleep(Duration::from_millis(10)).await;
            let is_new = event.key.starts_with("new");
            ledger.push(if is_new { Step::Done } else { Step::Failed }, &event, &delivery);
            if is_new { Ok(()) } else { Err(HandlerError::new("down")) }
        }
    });
    let policy = RetryPolicy::fixed(Duration::from_millis(10)).max_retries(u32::MAX);
    let outbox = stage.outbox([handler.retry(policy).concurrency(4)]).await;
    let new = Vec::from_iter((0..50).map(|key| placed(&format!("new-{key}"), 1)));
    stage.schedule(&outbox, &[dealt(400, 1), new].concat()).await;
    let running = outbox.start().await.unwrap();
    sleep(s(6)).await;
    running.shutdown().await;
    let retried = ledger.steps(Step::Failed).into_iter().filter(|call| call.delivery.attempt == 2);
    assert_eq!((ledger.steps(Step::Done).len(), retried.count()), (50, 400), "{mode:?}");
}

/// The checker takes any call of a handler for progress, so the simulation would not notice one record that starves.
#[tokio::test(start_paused = true)]
async fn a_retry_is_on_time_while_its_handler_is_never_idle() {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        let (mut stage, ledger) = (Paused::new(), Ledger::default());
        stage.config.mode = mode;
        let calls = ledger.clone();
        let handler = typed("h", move |event: Placed, delivery| {
            let fails = event.key == "retried" && delivery.attempt == 1;
            calls.push(if fails { Step::Failed } else { Step::Done }, &event, &delivery);
            async move {
                sleep(Duration::from_millis(500)).await;
                if fails { Err(HandlerError::new("busy")) } else { Ok(()) }
            }
        });
        let outbox = stage.outbox([handler.retry(RetryPolicy::fixed(s(2)))]).await;
        let _running = outbox.start().await.unwrap();
        stage.schedule(&outbox, &[placed("retried", 1)]).await;
        for key in 0..50 {
            stage.schedule(&outbox, &[placed(&format!("other-{key}"), 1)]).await;
            sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(ledger.done_of("retried"), [1], "{mode:?}");
    }
}
