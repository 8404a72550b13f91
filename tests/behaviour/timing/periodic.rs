//! Each tick is scheduled exactly once.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use keylane::{
    Config, Mode, Outbox, OutboxBuilder, Periodic, Running, Signal, Tick,
    admin::{AlarmKind, ScheduleState},
    database::Database,
    inner::Advance,
    memory::{Fault, Memory, MemoryPool},
    rules::periodic::Progress,
};
use tokio::time::{Instant, sleep};

use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Cancelled, Ledger, Placed, Step, placed},
    stage::Stage,
    user::User,
};

const MODES: [Mode; 2] = [Mode::Partitioned, Mode::Claimed];

fn seconds(time: SystemTime) -> u32 {
    time.duration_since(UNIX_EPOCH).unwrap().as_secs() as u32
}

/// The key has the previous tick, so that consecutive ticks fall into different partitions.
pub(super) fn event(tick: Tick) -> Placed {
    placed(&seconds(tick.previous).to_string(), seconds(tick.due))
}

/// The seconds that each delivered event covers, by its due time. A repeated delivery of an event counts once.
fn spans(ledger: &Ledger) -> Vec<u32> {
    let mut ticks = Vec::from_iter(
        ledger
            .steps(Step::Done)
            .iter()
            .map(|done| (done.event.number, done.event.key.parse::<u32>().unwrap(), done.delivery.event_id)),
    );
    ticks.sort_unstable();
    ticks.dedup();
    assert!(ticks.windows(2).all(|pair| pair[1].1 == pair[0].0), "ticks must be consecutive: {ticks:?}");
    ticks.iter().map(|(due, previous, _)| due - previous).collect()
}

async fn replica<DB: Database>(
    builder: OutboxBuilder<DB>,
    period: u64,
    ledger: &Ledger,
) -> (Outbox<DB>, Running) {
    let builder =
        builder.periodic(Periodic::every("report", s(period)), event).handler(ledger.keeper("report"));
    let outbox = builder.build().await.unwrap();
    let running = outbox.start().await.unwrap();
    (outbox, running)
}

fn with_defaults(mode: Mode) -> Paused {
    Paused { config: Config::default().mode(mode), ..Paused::new() }
}

async fn states(outbox: &Outbox<Memory>) -> Vec<(String, ScheduleState)> {
    outbox.admin().schedules().await.unwrap().into_iter().map(|of| (of.name, of.state)).collect()
}

pub(crate) async fn three_replicas_schedule_each_tick_once<T: User>(stage: &Stage<T>) {
    let (ledger, mut replicas) = (Ledger::default(), Vec::new());
    for _ in 0..3 {
        replicas.push(replica(stage.builder().await, 1, &ledger).await);
    }
    ledger.until_done(4).await;
    let listed = replicas[0].0.admin().schedules().await.unwrap();
    assert_eq!((listed.len(), listed[0].state), (1, ScheduleState::Active));
    assert_eq!(listed[0].last_tick.map(|last| last + s(1)), listed[0].next_tick);
    let outbox = replicas[0].0.clone();
    for (_, running) in replicas {
        running.shutdown().await;
    }
    keylane::testing::run_until_idle(&outbox).await.unwrap();
    assert!(spans(&ledger).len() >= 4);
}

pub(crate) async fn one_tick_covers_a_stop_of_all<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let (outbox, running) = replica(stage.builder().await, 1, &ledger).await;
    ledger.until_done(1).await;
    running.shutdown().await;
    keylane::testing::run_until_idle(&outbox).await.unwrap();
    let before = spans(&ledger).len();
    sleep(s(3)).await;
    assert_eq!(outbox.admin().schedules().await.unwrap()[0].state, ScheduleState::Inactive);
    let running = outbox.start().await.unwrap();
    ledger.until_done(before + 1).await;
    running.shutdown().await;
    keylane::testing::run_until_idle(&outbox).await.unwrap();
    assert!(spans(&ledger)[before] >= 3, "{:?}", spans(&ledger));
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn ticks_are_called_at_once_through_kills_deploys_and_lost_replies() {
    for mode in MODES {
        let (stage, ledger, mut replicas) = (with_defaults(mode), Ledger::default(), Vec::new());
        for _ in 0..4 {
            replicas.push(replica(stage.builder(), 600, &ledger).await.1);
        }
        sleep(s(3_000)).await;
        let calm = ledger.steps(Step::Done);
        assert_eq!(calm.len(), 5, "a first deploy runs no past tick");
        for pair in calm[1..].windows(2) {
            assert!((pair[1].at - pair[0].at).abs_diff(s(600)) < s(1) / 10, "{mode:?}");
        }
        for fault in [Fault::NotApplied, Fault::LostReply] {
            stage.pool.fail_next("tick", 3, fault);
            drop(replicas.remove(0));
            replicas.remove(0).shutdown().await;
            for _ in 0..2 {
                replicas.push(replica(stage.builder(), 600, &ledger).await.1);
            }
            sleep(s(1_200)).await;
        }
        sleep(s(60)).await;
        let spans = spans(&ledger);
        assert!(spans.len() >= 9 && spans[1..].iter().all(|span| *span == 600), "{mode:?}: {spans:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_tick_that_fails_raises_an_alarm_and_stops_nothing_else() {
    for mode in MODES {
        let (stage, ledger, is_broken) =
            (with_defaults(mode), Ledger::default(), Arc::new(AtomicBool::new(true)));
        let panics = Arc::clone(&is_broken);
        let builder = stage
            .builder()
            .periodic(Periodic::every("unhandled", s(60)), |_| Cancelled { key: "k".into() })
            .periodic(Periodic::every("panics", s(60)), move |_| {
                // Unlike a panic, this prints nothing.
                if panics.load(SeqCst) {
                    std::panic::resume_unwind(Box::new("no ledger"))
                } else {
                    placed("mended", 0)
                }
            });
        let (outbox, running) = replica(builder, 60, &ledger).await;
        sleep(s(300)).await;
        assert_eq!(spans(&ledger).len(), 5);
        let failures = stage.signals.picked(|signal| match signal {
            Signal::TickFailed { schedule, error, .. } => Some(format!("{schedule}: {error}")),
            _ => None,
        });
        assert!(failures.len() == 2 && failures[0].starts_with("unhandled: no handler"), "{failures:?}");
        assert_eq!(failures[1], "panics: panicked: no ledger");
        let is_raised = |signal: &Signal| matches!(signal, Signal::AlarmRaised { alarm } if alarm.kind == AlarmKind::Periodic);
        assert_eq!(stage.signals.count(is_raised), 1);
        assert_eq!(outbox.admin().overview().await.unwrap().alarms[0].value, 2);

        is_broken.store(false, SeqCst);
        sleep(s(30)).await;
        assert!(!ledger.done_of("mended").is_empty());
        let found = Vec::from_iter(states(&outbox).await.into_iter().map(|(_, state)| state));
        assert_eq!(found, [ScheduleState::Active, ScheduleState::Active, ScheduleState::Overdue]);
        running.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_schedule_is_forgotten_after_a_month_unless_it_returns() {
    let (stage, ledger) = (with_defaults(Mode::Claimed), Ledger::default());
    let builder = stage.builder().periodic(Periodic::every("removed", s(60)), |_| placed("removed", 0));
    let (outbox, running) = replica(builder, 60, &ledger).await;
    sleep(s(1) / 1_000).await;
    running.shutdown().await;
    sleep(s(29 * 86_400)).await;
    assert_eq!(
        states(&outbox).await,
        ["removed", "report"].map(|name| (name.into(), ScheduleState::Inactive))
    );
    sleep(s(2 * 86_400)).await;
    let (began, (_, running)) = (Instant::now(), replica(stage.builder(), 60, &ledger).await);
    ledger.until_done(1).await;
    assert!(began.elapsed() < s(5) && spans(&ledger)[0] > 30 * 86_400);
    let stored = crate::stage::store_of::<Memory>(&stage.pool, &stage.config).schedules().await.unwrap();
    assert_eq!(Vec::from_iter(stored.progress.keys()), ["report"]);
    running.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn overdue_ticks_of_one_key_run_in_the_order_of_their_times() {
    const DAY: u64 = 86_400;
    for failures in [0, 1] {
        let pool = MemoryPool::started_at(Instant::now(), UNIX_EPOCH + s(299 * DAY + 1));
        let (stage, ledger) = (Paused { pool, ..with_defaults(Mode::Partitioned) }, Ledger::default());
        let of_day = |tick: Tick| placed("books", seconds(tick.due) / DAY as u32);
        let builder = stage
            .builder()
            .periodic(Periodic::every("nightly", s(DAY)), of_day)
            .periodic(Periodic::every("monthly", s(30 * DAY)), of_day);
        let outbox = builder.handler(ledger.keeper("books")).build().await.unwrap();
        let running = outbox.start().await.unwrap();
        sleep(s(1)).await;
        running.shutdown().await;
        sleep(s(3 * DAY)).await;
        stage.pool.fail_next("tick", failures, Fault::NotApplied);
        let running = outbox.start().await.unwrap();
        ledger.until_done(2).await;
        assert_eq!(ledger.done_of("books"), [300, 302], "after {failures} failures");
        running.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_tick_in_the_future_raises_an_alarm_and_is_not_repeated() {
    let (stage, ledger) = (with_defaults(Mode::Partitioned), Ledger::default());
    let store = crate::stage::store_of::<Memory>(&stage.pool, &stage.config);
    let now = store.schedules().await.unwrap().now;
    let ahead = Progress { created: now, last: Some(now + s(86_400)), next: now + s(86_460) };
    let advance = Advance { name: "report", from: None, to: ahead, records: &[], is_strict: false };
    store.advance_schedule(advance).await.unwrap();
    let (outbox, running) = replica(stage.builder(), 60, &ledger).await;
    sleep(s(300)).await;
    assert!(ledger.all().is_empty());
    assert_eq!(states(&outbox).await[0].1.as_str(), "ahead");
    assert_eq!(outbox.admin().overview().await.unwrap().alarms[0].kind, AlarmKind::Periodic);
    let is_raised = |signal: &Signal| matches!(signal, Signal::AlarmRaised { alarm } if alarm.kind == AlarmKind::Periodic);
    assert_eq!(stage.signals.count(is_raised), 1);
    assert_eq!(stage.signals.count(|signal| matches!(signal, Signal::TickFailed { .. })), 1);

    let stored = store.schedules().await.unwrap().progress["report"];
    store.forget_schedule("report", stored).await.unwrap();
    sleep(s(180)).await;
    assert!(!spans(&ledger).is_empty());
    assert!(outbox.admin().overview().await.unwrap().alarms.is_empty());
    running.shutdown().await;
}

#[tokio::test]
async fn build_names_what_is_wrong_with_a_schedule() {
    let hour = Duration::from_secs(3_600);
    let cases = [
        (Periodic::every("report", hour), "declared twice"),
        (Periodic::every("two words", hour), "its name must"),
        (Periodic::every("busy", Duration::ZERO), "from 1 s to ten years"),
        #[cfg(feature = "cron")]
        (Periodic::cron("short", "0 2 1 *"), "\"0 2 1 *\" is not a cron expression"),
        #[cfg(feature = "cron")]
        (Periodic::cron("late", "0 24 * * *"), "\"0 24 * * *\" is not a cron expression"),
        #[cfg(feature = "cron")]
        (Periodic::cron("lost", "0 2 1 * *").zone("Europe/Berln"), "\"Europe/Berln\" is unknown"),
        #[cfg(feature = "cron")]
        (Periodic::cron("never", "0 2 30 2 *"), "never occurs"),
        #[cfg(feature = "cron")]
        (Periodic::every("zoned", hour).zone("UTC"), "use Periodic::cron"),
    ];
    for (periodic, cause) in cases {
        let builder = Outbox::builder(MemoryPool::new()).periodic(Periodic::every("report", hour), event);
        let error = builder.periodic(periodic.clone(), event).build().await.err().unwrap().to_string();
        assert!(error.contains(cause) && error.contains(periodic.name()), "{error}");
    }
}
