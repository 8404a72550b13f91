//! One limit for all replicas. The figures are from the paused clock, with default settings.

use std::{sync::Arc, time::Duration};

use keylane::{
    Config, HandlerError, Mode, Outbox, Periodic, Registration, Running, Signal,
    handler::Rate,
    inner::WantedTurns,
    memory::{Fault, Memory, MemoryPool},
    outbox_handler,
};
use tokio::time::{Instant, sleep};

use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Placed, Step, dealt, placed, run_of, typed},
    performance::distance::LateAnswers,
    stage::Stage,
    target::SqlTarget,
    user::{User, qualifier},
};

pub(super) const MODES: [Mode; 2] = [Mode::Partitioned, Mode::Claimed];

fn limited(ledger: &Ledger, id: &str, limit: u32) -> Registration {
    ledger.keeper(id).shared_rate("payments", Rate::per_second(limit))
}

pub(super) fn calls_since(ledger: &Ledger, since: Instant) -> Vec<Instant> {
    let mut calls =
        Vec::from_iter(ledger.steps(Step::Done).iter().map(|done| done.at).filter(|at| *at >= since));
    calls.sort_unstable();
    calls
}

pub(super) fn assert_within(limit: u32, calls: &[Instant]) {
    assert_within_period(limit, s(1), calls);
}

pub(super) fn assert_within_period(limit: u32, period: Duration, calls: &[Instant]) {
    let in_period =
        |(first, began): (usize, &Instant)| calls[first..].partition_point(|at| *at < *began + period);
    let busiest = calls.iter().enumerate().map(in_period).max().unwrap();
    assert!(busiest as u32 <= limit + limit / 10 + 1, "{busiest} calls in {period:?} of {limit}");
}

pub(super) struct Fleet {
    pub(super) stage: Paused,
    pub(super) replicas: Vec<(Outbox<Memory>, Running)>,
}

impl Fleet {
    pub(super) async fn start(
        config: Config,
        replicas: usize,
        handlers: impl Fn() -> Vec<Registration>,
    ) -> Self {
        let mut fleet = Self { stage: Paused { config, ..Paused::new() }, replicas: Vec::new() };
        for _ in 0..replicas {
            fleet.add(handlers()).await;
        }
        sleep(s(30)).await;
        fleet
    }

    pub(super) async fn add(&mut self, handlers: Vec<Registration>) {
        let outbox = self.stage.outbox(handlers).await;
        self.replicas.push((outbox.clone(), outbox.start().await.unwrap()));
    }

    pub(super) async fn schedule(&self, events: &[Placed]) {
        self.stage.schedule(&self.replicas[0].0, events).await;
        self.replicas.iter().for_each(|(outbox, _)| outbox.wake());
    }
}

pub(crate) async fn reservations_follow_each_other<T: User>(stage: &Stage<T>) {
    let (store, hour) = (stage.store(), Rate::new(1, s(3_600)));
    let mut ends = Vec::new();
    for name in ["payments", "payments", "Payments", "payments"] {
        ends.push((store.reserve_rate(name, hour, 1).await.unwrap() as f64 / 3.6e9).round() as i64);
    }
    assert_eq!(ends, [1, 2, 1, 3]);
    let together =
        |names: [&str; 4]| names.map(|name| WantedTurns { name: name.to_owned(), limit: hour, turns: 1 });
    let ends = store.reserve_rates(&together(["payments", "mails", "payments", "Payments"])).await.unwrap();
    assert_eq!(Vec::from_iter(ends.iter().map(|end| (*end as f64 / 3.6e9).round() as i64)), [4, 1, 5, 2]);
    let (other, up, down) = (stage.store(), together(["a", "b", "c", "d"]), together(["d", "c", "b", "a"]));
    for _ in 0..20 {
        tokio::try_join!(store.reserve_rates(&up), other.reserve_rates(&down)).expect("no deadlock");
    }
    store.reserve_rate("idle", Rate::per_second(1), 0).await.unwrap();
    sleep(s(1) / 5).await;
    let ends_in = store.reserve_rate("idle", Rate::per_second(1), 3_600).await.unwrap();
    assert!(ends_in <= 3_600_000_000 - 40_000 && ends_in > 3_500_000_000, "{ends_in}");
}

pub(crate) async fn a_blocked_tick_delays_no_reservation<T: User + SqlTarget>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let builder = stage.builder().await.handler(limited(&ledger, "charge", 20));
    let outbox =
        builder.periodic(Periodic::every("report", s(1)), super::periodic::event).build().await.unwrap();
    let running = outbox.start().await.unwrap();
    ledger.until_done(1).await;
    let mut frozen = T::begin(&stage.pool).await;
    let lock = format!("UPDATE {}periodic SET created_at = created_at - 1", qualifier(&stage.tables));
    T::execute(&mut frozen, lock).await.unwrap();
    sleep(s(1) * 3 / 2).await;
    let (before, began) = (ledger.steps(Step::Done).len(), Instant::now());
    stage.schedule(&outbox, &dealt(20, 1)).await;
    ledger.until_done(before + 20).await;
    assert!(began.elapsed() < s(10), "{:?}", began.elapsed());
    T::rollback(frozen).await;
    running.shutdown().await;
}

pub(crate) async fn two_replicas_keep_one_limit<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let (outbox, one) = stage.run([limited(&ledger, "charge", 20)]).await;
    let (_, other) = stage.run([limited(&ledger, "charge", 20)]).await;
    let began = Instant::now();
    stage.schedule(&outbox, &dealt(42, 1)).await;
    ledger.until_done(42).await;
    assert!(began.elapsed() >= s(2), "{:?}", began.elapsed());
    one.shutdown().await;
    other.shutdown().await;
}

pub(crate) async fn an_unused_daily_limit_lets_a_few_calls_start_at_once<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let daily = ledger.keeper("charge").shared_rate("payments", Rate::new(1_000, s(86_400)));
    let (outbox, running) = stage.run([daily]).await;
    stage.schedule(&outbox, &dealt(5, 1)).await;
    // Evenly spaced, they would take longer than this waits.
    ledger.until_done(5).await;
    running.shutdown().await;
}

pub(crate) async fn reservations_of_a_clock_that_was_ahead_are_dropped<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    stage.store().reserve_rate("payments", Rate::per_second(1), 86_400).await.unwrap();
    let (outbox, running) = stage.run([limited(&ledger, "charge", 20)]).await;
    stage.schedule(&outbox, &dealt(3, 1)).await;
    ledger.until_done(3).await;
    running.shutdown().await;
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_longer_period_allows_a_burst_and_keeps_its_limit() {
    for (mode, replicas) in [(Mode::Partitioned, 1), (Mode::Partitioned, 4), (Mode::Claimed, 4)] {
        let ledger = Ledger::default();
        let handlers = || vec![ledger.keeper("charge").shared_rate("payments", Rate::per_minute(200))];
        let fleet = Fleet::start(Config::default().mode(mode), replicas, handlers).await;
        let start = Instant::now();
        for _ in 0..2 {
            let began = Instant::now();
            fleet.schedule(&dealt(300, 1)).await;
            sleep(s(1) / 10).await;
            assert!(calls_since(&ledger, began).len() >= 8, "{mode:?}");
            sleep(s(90)).await;
            assert_eq!(calls_since(&ledger, began).len(), 300, "{mode:?}");
            sleep(s(20)).await;
        }
        assert_within_period(200, s(60), &calls_since(&ledger, start));
    }
}

#[tokio::test(start_paused = true)]
async fn a_rate_gets_calls_beside_a_backlog_that_takes_every_free_one() {
    for mode in MODES {
        let (charge, export, mut config) =
            (Ledger::default(), Ledger::default(), Config::default().mode(mode));
        config.delivery.concurrency = 1;
        let handlers = || {
            let export = export.clone();
            let slow = typed("export", move |event: Placed, delivery| {
                export.push(Step::Done, &event, &delivery);
                async {
                    sleep(s(1) * 7 / 10).await;
                    Ok(())
                }
            });
            vec![limited(&charge, "charge", 20), slow.independent()]
        };
        let (fleet, began) = (Fleet::start(config, 1, handlers).await, Instant::now());
        fleet.schedule(&dealt(200, 1)).await;
        sleep(s(30)).await;
        let [charged, exported] = [&charge, &export].map(|ledger| calls_since(ledger, began).len());
        assert!(charged >= 30 && exported >= 30, "{mode:?}: {charged} and {exported}");

        fleet.stage.pool.fail_next("reserve rate", 1_000, Fault::NotApplied);
        let began = Instant::now();
        sleep(s(30)).await;
        assert!(calls_since(&export, began).len() >= 40, "{mode:?}: a failing rate keeps no call");
    }
}

#[tokio::test(start_paused = true)]
async fn explain_names_the_rate_that_a_record_waits_for() {
    let ledger = Ledger::default();
    let handlers = || {
        vec![
            ledger.keeper("charge").shared_rate("payments", Rate::per_minute(1)).independent(),
            ledger.keeper("mail").rate(Rate::new(2, s(3_600))).independent(),
            typed("slow", |_: Placed, _| std::future::pending()),
        ]
    };
    let fleet = Fleet::start(Config::default(), 1, handlers).await;
    fleet.schedule(&run_of("order-1", 3)).await;
    sleep(s(10)).await;
    let found = fleet.replicas[0].0.admin().explain_key("order-1").await.unwrap();
    for (handler, told) in [
        ("charge", "the shared rate payments, of 1 per 1m"),
        ("mail", "its handler's rate, of 2 per 1h"),
        ("slow", "Nothing blocks it"),
    ] {
        let of_handler = found.iter().find(|found| found.handler.as_deref() == Some(handler)).unwrap();
        assert!(of_handler.message.contains(told), "{}", of_handler.message);
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_backlog_uses_the_limit_and_never_exceeds_it() {
    for mode in MODES {
        for (replicas, limit, seconds) in
            [1, 4, 8].into_iter().flat_map(|n| [(n, 2, 60), (n, 20, 10), (n, 1_000, 3)])
        {
            let ledger = Ledger::default();
            let fleet = Fleet::start(Config::default().mode(mode), replicas, || {
                vec![limited(&ledger, "charge", limit)]
            })
            .await;
            let began = Instant::now();
            fleet.schedule(&dealt(limit * (seconds + 1), 1)).await;
            sleep(s(seconds.into())).await;
            let calls = calls_since(&ledger, began);
            assert!(
                calls.len() as u32 * 100 >= limit * seconds * 95,
                "{mode:?}, {replicas} × {limit}: {}",
                calls.len()
            );
            assert_within(limit, &calls);
        }
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn the_limit_holds_through_a_deploy_a_kill_and_an_outage_of_its_row() {
    for mode in MODES {
        let (ledger, began) = (Ledger::default(), Instant::now());
        let handlers = || vec![limited(&ledger, "charge", 20)];
        let mut fleet = Fleet::start(Config::default().mode(mode), 2, handlers).await;
        fleet.schedule(&dealt(200, 5)).await;
        sleep(s(5)).await;
        fleet.add(handlers()).await;
        let stopping = Instant::now();
        assert!(fleet.replicas.remove(0).1.shutdown().await.graceful && stopping.elapsed() < s(1));
        sleep(s(5)).await;
        drop(fleet.replicas.remove(0));
        fleet.stage.pool.fail_next("reserve rate", 20, Fault::NotApplied);
        sleep(s(120)).await;
        assert_eq!(ledger.steps(Step::Done).len(), 1_000, "{mode:?}");
        assert!(ledger.all().iter().all(|entry| entry.delivery.attempt == 1));
        assert_within(20, &calls_since(&ledger, began));
    }
}

#[tokio::test(start_paused = true)]
async fn handlers_of_one_name_take_turns_and_leave_others_alone() {
    for mode in MODES {
        let [charge, refund, mail] = [(); 3].map(|()| Ledger::default());
        let handlers = || {
            Vec::from(
                [limited(&charge, "charge", 100), limited(&refund, "refund", 100), mail.keeper("mail")]
                    .map(Registration::independent),
            )
        };
        let fleet = Fleet::start(Config::default().mode(mode), 1, handlers).await;
        fleet.schedule(&dealt(1_000, 1)).await;
        sleep(s(5)).await;
        let [charged, refunded, mailed] =
            [&charge, &refund, &mail].map(|ledger| ledger.steps(Step::Done).len());
        assert!(
            charged.min(refunded) > 220 && charged + refunded <= 510 && mailed == 1_000,
            "{charged} {refunded} {mailed}"
        );
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn one_busy_key_gets_what_slow_keys_on_other_replicas_leave() {
    let ledger = Ledger::default();
    let handlers = || {
        let ledger = ledger.clone();
        let charge = typed("charge", move |event: Placed, delivery| {
            ledger.push(Step::Done, &event, &delivery);
            async move {
                sleep(Duration::from_millis(if event.key == "busy" { 2 } else { 500 })).await;
                Ok(())
            }
        });
        vec![charge.shared_rate("payments", Rate::per_second(200))]
    };
    let fleet = Fleet::start(Config::default(), 8, handlers).await;
    fleet.schedule(&[dealt(8, 100), run_of("busy", 2_000)].concat()).await;
    sleep(s(10)).await;
    assert!(ledger.done_of("busy").len() > 1_600, "{}", ledger.done_of("busy").len());
}

#[tokio::test(start_paused = true)]
async fn a_quiet_tenant_passes_a_backlog() {
    let (ledger, mut config) = (Ledger::default(), Config::default());
    config.delivery.tenant_separator = Some("/".to_owned());
    let fleet = Fleet::start(config, 1, || vec![limited(&ledger, "charge", 20)]).await;
    fleet.schedule(&Vec::from_iter((0..2_000).map(|number| placed(&format!("import/{number}"), 1)))).await;
    sleep(s(5)).await;
    fleet.schedule(&[placed("acme/1", 1)]).await;
    sleep(s(1) / 2).await;
    assert_eq!(ledger.done_of("acme/1"), [1]);
}

#[tokio::test(start_paused = true)]
async fn an_idle_rate_costs_no_statement() {
    let ledger = Ledger::default();
    let fleet = Fleet::start(Config::default(), 2, || vec![limited(&ledger, "charge", 100)]).await;
    let began = Instant::now();
    fleet.schedule(&[placed("order-1", 1)]).await;
    ledger.until_done(1).await;
    assert!(began.elapsed() < s(1) / 20);
    fleet.stage.pool.fail_next("reserve rate", 1, Fault::NotApplied);
    sleep(s(600)).await;
    assert_eq!(fleet.stage.signals.count(|signal| matches!(signal, Signal::StoreFailed { .. })), 0);
}

#[outbox_handler(id = "charge", shared_rate = "100/s")]
async fn charge(_: Placed) -> Result<(), HandlerError> {
    Ok(())
}

#[outbox_handler(id = "refund", shared_rate(name = "charge", limit = "50/s"))]
async fn refund(_: Placed) -> Result<(), HandlerError> {
    Ok(())
}

#[tokio::test]
async fn build_refuses_limits_that_cannot_be_shared() {
    let mail = |name, limit| vec![Ledger::default().keeper("mail").shared_rate(name, limit)];
    for (handlers, cause) in [
        (Vec::from(keylane::handlers![charge, refund]), "\"charge\" has another limit in charge"),
        (
            mail("charge", Rate::per_minute(6_000)).into_iter().chain(keylane::handlers![charge]).collect(),
            "\"charge\" has another limit",
        ),
        (mail("it's", Rate::per_second(1)), "1 to 128 letters"),
        (mail("mail", Rate::per_second(0)), "its shared rate is 0 calls"),
        (mail("mail", Rate::new(1, s(1_000_000))), "at least one a day"),
    ] {
        let error =
            Outbox::builder(MemoryPool::new()).handlers(handlers).build().await.err().unwrap().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

/// After two crashes, the start of each call is written first. Those that wait for one write must not begin together.
#[tokio::test(start_paused = true)]
async fn the_limit_holds_while_calls_are_tracked_on_a_slow_database() {
    let (mut config, ledger) = (Config::default(), Ledger::default());
    config.cluster.early_takeover = false;
    let hangs = || {
        let ledger = ledger.clone();
        vec![typed("charge", move |event: Placed, delivery| {
            ledger.push(Step::Began, &event, &delivery);
            std::future::pending()
        })]
    };
    let mut fleet = Fleet::start(config, 1, hangs).await;
    fleet.stage.pool.fail_next("leave", 1_000, Fault::NotApplied);
    fleet.schedule(&dealt(200, 1)).await;
    ledger.until(Step::Began, None, 200).await;
    fleet.replicas.clear();
    fleet.add(hangs()).await;
    ledger.until(Step::Began, None, 400).await;
    fleet.replicas.clear();
    fleet.stage.pool = fleet.stage.pool.under(Arc::new(LateAnswers("track call", s(1) * 7 / 10)));
    let began = Instant::now();
    fleet.add(vec![limited(&ledger, "charge", 20)]).await;
    ledger.until_done(200).await;
    assert!(fleet.stage.signals.count(|signal| matches!(signal, Signal::CrashesSuspected { .. })) > 0);
    assert_within(20, &calls_since(&ledger, began));
}
