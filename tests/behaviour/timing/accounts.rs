//! A rate for each account. The figures are from the paused clock, with default settings.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use keylane::{
    CircuitBreaker, Config, Delivery, Handler, HandlerError, Mode, Registration, Signal,
    admin::{AlarmKind, Filter, Reason, Stage as State, Status},
    handler::Rate,
    inner::conditions::{Conditions, Passage, Written},
    memory::Fault,
    testing,
};
use tokio::time::{Instant, sleep};

use super::shared_rates::{Fleet, MODES, assert_within, calls_since};
use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Placed, Step, placed, run_of, typed},
    stage::{Stage, until_count},
    user::User,
};

/// Keys are `ACCOUNT/NAME`. The account `dead` is unavailable.
#[derive(Clone)]
struct Shop {
    ledger: Ledger,
    limit: Arc<AtomicU32>,
    period: Duration,
    /// The time that the handler takes to find the account.
    lookup: Duration,
    refusals: Arc<AtomicU32>,
}

impl Shop {
    fn new(limit: u32) -> Self {
        Self {
            ledger: Ledger::default(),
            limit: Arc::new(limit.into()),
            period: s(1),
            lookup: Duration::ZERO,
            refusals: Arc::default(),
        }
    }

    fn handler(&self, id: &str) -> Registration {
        Registration::typed(id, self.clone())
    }

    async fn fleet(&self, mode: Mode, replicas: usize) -> Fleet {
        Fleet::start(Config::default().mode(mode), replicas, || vec![self.handler("ship")]).await
    }

    fn done(&self) -> usize {
        self.ledger.steps(Step::Done).len()
    }
}

impl Handler for Shop {
    type Event = Placed;

    async fn handle(&self, event: Placed, delivery: &Delivery) -> Result<(), HandlerError> {
        let account = event.key.split('/').next().unwrap();
        if !self.lookup.is_zero() {
            sleep(self.lookup).await;
        }
        let turn = delivery.sends_at(account, Rate::new(self.limit.load(Relaxed), self.period)).await;
        self.refusals.fetch_add(turn.is_err().into(), Relaxed);
        turn?;
        if account == "dead" {
            return Err(HandlerError::unavailable(s(1)));
        }
        self.ledger.push(Step::Began, &event, delivery);
        self.ledger.push(Step::Done, &event, delivery);
        Ok(())
    }
}

fn backlog(account: &str, keys: u32, each: u32) -> Vec<Placed> {
    let round = |number| (0..keys).map(move |key| placed(&format!("{account}/{key}"), number));
    (1..=each).flat_map(round).collect()
}

pub(crate) async fn two_replicas_keep_the_limit_and_the_order<T: User>(stage: &Stage<T>) {
    let shop = Shop::new(20);
    let (outbox, one) = stage.run([shop.handler("ship")]).await;
    let (_, other) = stage.run([shop.handler("ship")]).await;
    let began = Instant::now();
    stage.schedule(&outbox, &backlog("acme", 6, 7)).await;
    shop.ledger.until_done(42).await;
    assert!(began.elapsed() >= s(2), "{:?}", began.elapsed());
    one.shutdown().await;
    other.shutdown().await;
    assert_eq!(shop.ledger.assert_in_order(), 42);
    assert!(shop.ledger.all().iter().all(|entry| entry.delivery.attempt == 1));
}

pub(crate) async fn a_waiting_record_is_explained_raises_no_alarm_and_can_be_repaired<T: User>(
    stage: &Stage<T>,
) {
    let shop = Shop { period: s(300), ..Shop::new(1) };
    let (outbox, running) = stage.run([shop.handler("ship")]).await;
    stage.schedule(&outbox, &run_of("acme/1", 3)).await;
    until_count(&outbox, Status::Held, 1).await;
    running.shutdown().await;
    let admin = outbox.admin();
    let backlog = admin.overview().await.unwrap().backlog;
    assert_eq!((backlog.pending.value, backlog.retrying.value), (1, 0));
    assert!(backlog.oldest_ready.unwrap_or_default() < Duration::from_millis(2), "{backlog:?}");
    let mut strict = stage.config.clone();
    strict.monitoring.max_pending = 0;
    let observer = stage.builder().await.config(strict).build().await.unwrap();
    let alarms = observer.admin().overview().await.unwrap().alarms;
    assert!(alarms.iter().all(|alarm| alarm.kind != AlarmKind::Pending), "{alarms:?}");
    assert!(admin.stopped_lanes(&Filter::all(), 0, 10).await.unwrap().is_empty());
    let (_, running) = stage.run([shop.handler("ship")]).await;
    let waiting = admin.records(State::Pending, &Filter::all(), 0, 1).await.unwrap().items[0].id;
    let deferred = admin.deferred(&Filter::all(), 0, 10).await.unwrap();
    assert_eq!(Vec::from_iter(deferred.iter().map(|record| record.id)), [waiting]);
    let until_refused = async |times| {
        while shop.refusals.load(Relaxed) < times {
            sleep(Duration::from_millis(20)).await;
        }
    };
    let explained = async || admin.explain_key("acme/1").await.unwrap().remove(0);
    while explained().await.reason == Reason::NoOwner {
        sleep(Duration::from_millis(20)).await;
    }
    until_refused(2).await;
    let message = explained().await.message;
    assert!(message.contains("waits for the rate of its account"), "{message}");
    shop.limit.store(30_000, Relaxed);
    // The new owner has woken it to learn the limit, and a due record's payload cannot be replaced.
    while !admin.replace_payload(waiting, serde_json::to_vec(&placed("acme/1", 20)).unwrap()).await.unwrap() {
        sleep(Duration::from_millis(20)).await;
    }
    shop.ledger.until_done(3).await;
    assert_eq!(shop.ledger.done_of("acme/1"), [1, 20, 3]);
    running.shutdown().await;
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_backlog_uses_its_limit_and_no_more() {
    let layouts =
        [(Mode::Partitioned, 1), (Mode::Partitioned, 4), (Mode::Partitioned, 8), (Mode::Claimed, 4)];
    for ((mode, replicas), limit) in layouts.into_iter().flat_map(|it| [(it, 2), (it, 20), (it, 200)]) {
        let (seconds, records) = (if limit == 2 { 30 } else { 5 }, limit * 10 + 100);
        for keys in [1, 3, records].into_iter().chain((limit == 200 && replicas == 1).then_some(40)) {
            let (shop, case) =
                (Shop::new(limit), format!("{mode:?}, {replicas} replicas, {limit}/s, {keys} keys"));
            let fleet = shop.fleet(mode, replicas).await;
            let began = Instant::now();
            fleet.schedule(&backlog("acme", keys, records / keys)).await;
            sleep(s(seconds)).await;
            let calls = calls_since(&shop.ledger, began);
            assert_within(limit, &calls);
            assert!(mode == Mode::Claimed || shop.ledger.assert_in_order() == calls.len(), "{case}");
            assert!(calls.len() as u64 >= u64::from(limit) * seconds * 9 / 10, "{case}: {}", calls.len());
        }
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn throttled_and_dead_accounts_do_not_delay_a_quiet_one() {
    for mode in MODES {
        let shop = Shop::new(2);
        let handlers = || vec![shop.handler("ship").circuit_breaker(CircuitBreaker::default())];
        let fleet = Fleet::start(Config::default().mode(mode), 1, handlers).await;
        fleet.schedule(&backlog("dead", 300, 1)).await;
        fleet.schedule(&backlog("wide", 2_000, 1)).await;
        for account in 0..100 {
            fleet.schedule(&backlog(&format!("deep-{account}"), 1, 40)).await;
        }
        sleep(s(5)).await;
        for number in 1..=5 {
            fleet.schedule(&[placed("quiet/1", number)]).await;
            sleep(s(1) / 10).await;
            assert_eq!(shop.ledger.done_of("quiet/1").len(), number as usize, "{mode:?}");
            sleep(s(1)).await;
        }
        let slowest = (0..100).map(|account| shop.ledger.done_of(&format!("deep-{account}/0")).len()).min();
        assert!(slowest >= Some(18), "{mode:?}: {slowest:?}");
    }
}

/// A turn every two seconds is too far away to wait for within the call.
#[tokio::test(start_paused = true)]
async fn a_deep_key_stays_held_between_its_turns() {
    let shop = Shop { period: s(2), ..Shop::new(1) };
    let (mut stage, writes) =
        (Paused { config: Config::default(), ..Paused::new() }, Arc::new(Writes::default()));
    stage.pool = stage.pool.under(Arc::<Writes>::clone(&writes));
    let (outbox, _running) = stage.run([shop.handler("ship")]).await;
    stage.schedule(&outbox, &run_of("acme/1", 900)).await;
    shop.ledger.until_done(2).await;
    writes.0.store(0, Relaxed);
    shop.ledger.until_done(12).await;
    assert_eq!(shop.ledger.assert_in_order(), 12);
    assert!((10..=80).contains(&writes.0.load(Relaxed)), "{writes:?}");
}

/// Its deferral, its wake and its completion. The row of its stop is written and deleted as well.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_waiting_record_is_written_about_three_times() {
    for (mode, replicas) in [(Mode::Partitioned, 1), (Mode::Partitioned, 4)] {
        let (shop, writes) = (Shop::new(20), Arc::new(Writes::default()));
        let mut fleet = shop.fleet(mode, 0).await;
        fleet.stage.pool = fleet.stage.pool.under(Arc::<Writes>::clone(&writes));
        for _ in 0..replicas {
            fleet.add(vec![shop.handler("ship")]).await;
        }
        sleep(s(30)).await;
        fleet.schedule(&backlog("acme", 600, 1)).await;
        sleep(s(33)).await;
        assert_eq!(shop.done(), 600);
        assert!(
            writes.0.load(Relaxed) <= 600 * 5 && shop.refusals.load(Relaxed) <= 600 * 2,
            "{writes:?}, {:?}",
            shop.refusals
        );
    }
}

/// One connection, on which each reservation takes 10 ms.
#[derive(Debug, Default)]
struct DistantRates(Mutex<Option<Instant>>);

impl Conditions for DistantRates {
    fn meet(&self, call: &'static str) -> Passage {
        if call != "reserve rate" {
            return Passage::default();
        }
        let (now, mut free_at) = (Instant::now(), self.0.lock().unwrap());
        let begins = free_at.map_or(now, |free_at| free_at.max(now));
        *free_at = Some(begins + s(1) / 100);
        Passage { before: begins - now, fault: None, after: s(1) / 100 }
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wrote(&self, _: Vec<Written>) {}
}

/// The accounts need four times as many reservations as the connection has round trips.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn many_accounts_and_a_shared_rate_reach_their_limits_over_one_connection() {
    let (shop, charges) = (Shop::new(2), Ledger::default());
    let mut stage = Paused { config: Config::default(), ..Paused::new() };
    stage.pool = stage.pool.under(Arc::new(DistantRates::default()));
    let charge = charges.keeper("charge").shared_rate("payments", Rate::per_second(50));
    let (outbox, _running) = stage.run([shop.handler("ship").independent(), charge.independent()]).await;
    let events = Vec::from_iter((0..200).flat_map(|account| backlog(&format!("a{account}"), 30, 1)));
    let began = Instant::now();
    stage.schedule(&outbox, &events).await;
    sleep(s(10)).await;
    assert!((3_200..=4_400).contains(&shop.done()), "{}", shop.done());
    let charged = calls_since(&charges, began);
    assert!(charged.len() >= 400, "{}", charged.len());
    assert_within(50, &charged);
}

/// Counts the changes of records.
#[derive(Debug, Default)]
struct Writes(AtomicU32);

impl Conditions for Writes {
    fn meet(&self, _: &'static str) -> Passage {
        Passage::default()
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wrote(&self, written: Vec<Written>) {
        let changes = written.iter().filter(|write| matches!(write, Written::Changed { .. }));
        self.0.fetch_add(changes.count() as u32, Relaxed);
    }
}

#[tokio::test(start_paused = true)]
async fn handlers_share_an_account_and_downtime_saves_no_turns() {
    let shop = Shop::new(20);
    let handlers = || vec![shop.handler("ship").independent(), shop.handler("track").independent()];
    let mut fleet = Fleet::start(Config::default(), 2, handlers).await;
    let began = Instant::now();
    fleet.schedule(&backlog("acme", 150, 1)).await;
    sleep(s(3)).await;
    fleet.replicas.clear();
    sleep(s(600)).await;
    fleet.add(handlers()).await;
    shop.ledger.until_done(300).await;
    assert_within(20, &calls_since(&shop.ledger, began));
}

/// A deferred record repeats its lookup, which takes longer than a turn stays valid.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_slow_lookup_does_not_make_records_miss_their_turns() {
    // The limit and its period, the lookup, the concurrency and the accounts. With few calls or many accounts, few may sleep.
    for case in [(2, 1, 100, 2, 1), (1, 2, 700, 256, 1), (1, 1, 100, 256, 100)] {
        let (limit, period, lookup, concurrency, accounts) = case;
        let shop = Shop { period: s(period), lookup: Duration::from_millis(lookup), ..Shop::new(limit) };
        let fleet =
            Fleet::start(Config::default(), 1, || vec![shop.handler("ship").concurrency(concurrency)]).await;
        let began = Instant::now();
        fleet
            .schedule(&Vec::from_iter((0..accounts).flat_map(|at| backlog(&format!("shop-{at}"), 2, 50))))
            .await;
        sleep(s(40)).await;
        let turns = accounts * limit as usize * 40 / period as usize;
        assert!(
            (turns * 8 / 10..=turns + accounts).contains(&shop.done()),
            "{case:?}: {} of {turns}",
            shop.done()
        );
        if accounts == 1 {
            assert_within(limit, &calls_since(&shop.ledger, began));
        }
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn restarts_do_not_starve_a_slow_account() {
    let shop = Shop { period: s(600), ..Shop::new(1) };
    let mut fleet = shop.fleet(Mode::Partitioned, 1).await;
    fleet.schedule(&run_of("acme/1", 10)).await;
    for _ in 0..8 {
        sleep(s(250)).await;
        fleet.replicas.clear();
        fleet.add(vec![shop.handler("ship")]).await;
    }
    let calls = Vec::from_iter(shop.ledger.steps(Step::Began).iter().map(|call| call.at));
    assert_eq!(calls.len(), 4);
    assert!(calls.windows(2).all(|pair| pair[1] - pair[0] >= s(540)), "{calls:?}");
}

/// The first call takes the only turn and fails.
pub(crate) async fn a_throttled_retry_keeps_its_error<T: User>(stage: &Stage<T>) {
    for mode in MODES {
        let (key, refusals) = (format!("{mode:?}"), Ledger::default());
        let refused = refusals.clone();
        let ship = typed("ship", move |event, delivery| {
            let refused = refused.clone();
            async move {
                let turn = delivery.sends_at(&event.key, Rate::new(1, s(3_000))).await;
                turn.inspect_err(|_| refused.push(Step::Failed, &event, &delivery))?;
                Err(HandlerError::new("returned 503"))
            }
        });
        let builder = stage.builder().await.config(stage.config.clone().mode(mode));
        let outbox = builder.handler(ship).build().await.unwrap();
        let running = outbox.start().await.unwrap();
        stage.schedule(&outbox, &[placed(&key, 1)]).await;
        refusals.until(Step::Failed, Some(&key), 1).await;
        running.shutdown().await;
        let admin = outbox.admin();
        let record = admin.history(&key, None, 1).await.unwrap().events[0].records[0].clone();
        assert!(record.due_in > Some(s(60)), "{record:?}");
        assert_eq!((record.attempts, record.last_error.as_deref()), (1, Some("returned 503")));
        assert!(admin.discard(record.id).await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_rate_allows_for_a_very_slow_lookup() {
    let shop = Shop { period: s(20), lookup: s(12), ..Shop::new(1) };
    let fleet = shop.fleet(Mode::Partitioned, 1).await;
    fleet.schedule(&backlog("acme", 12, 1)).await;
    sleep(s(200)).await;
    assert!(shop.done() >= 8, "{}", shop.done());
}

#[tokio::test(start_paused = true)]
async fn a_changed_limit_applies_without_a_restart() {
    let shop = Shop::new(50);
    let fleet = shop.fleet(Mode::Partitioned, 2).await;
    fleet.schedule(&run_of("acme/1", 400)).await;
    sleep(s(2)).await;
    for limit in [5, 20] {
        shop.limit.store(limit, Relaxed);
        sleep(s(1)).await;
        let since = Instant::now();
        sleep(s(4)).await;
        let calls = calls_since(&shop.ledger, since);
        assert_within(limit, &calls);
        assert!(calls.len() as u32 >= limit * 4 * 9 / 10, "{limit}: {}", calls.len());
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_reservation_costs_no_attempt_and_grants_no_turn() {
    let shop = Shop::new(20);
    let fleet = shop.fleet(Mode::Partitioned, 1).await;
    // One a second.
    fleet.stage.pool.fail_next("reserve rate", 30, Fault::NotApplied);
    fleet.schedule(&run_of("acme/1", 2)).await;
    sleep(s(25)).await;
    assert_eq!(shop.done(), 0);
    shop.ledger.until_done(2).await;
    assert_eq!(fleet.stage.signals.count(|signal| matches!(signal, Signal::AttemptFailed { .. })), 0);
}

#[tokio::test(start_paused = true)]
async fn a_zero_limit_is_an_error_that_loses_nothing() {
    let shop = Shop::new(0);
    let fleet = shop.fleet(Mode::Partitioned, 1).await;
    fleet.schedule(&run_of("acme/1", 2)).await;
    let failed = |signal: &Signal| match signal {
        Signal::AttemptFailed { error, .. } => Some(error.clone()),
        _ => None,
    };
    assert!(fleet.stage.signals.first("a failure", failed).await.contains("0 calls in 1s"));
    shop.limit.store(10, Relaxed);
    shop.ledger.until_done(2).await;
    assert_eq!(shop.ledger.assert_in_order(), 2);
}

#[tokio::test(start_paused = true)]
async fn tests_check_the_arguments_but_do_not_wait() {
    let (delivery, daily) = (testing::delivery(), Rate::new(1, s(86_400)));
    delivery.sends_at(&"a".repeat(255), daily).await.unwrap();
    let rare = Rate::new(1, s(86_401));
    for (name, rate, cause) in
        [("", daily, "0 bytes"), (&"a".repeat(256), daily, "256 bytes"), ("a", rare, "one a day")]
    {
        let error = delivery.sends_at(name, rate).await.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    let shop = Shop { period: s(86_400), ..Shop::new(1) };
    let stage = Paused::new();
    let outbox = stage.outbox([shop.handler("ship")]).await;
    stage.schedule(&outbox, &run_of("acme/1", 3)).await;
    testing::run_until_idle(&outbox).await.unwrap();
    assert_eq!((shop.done(), shop.refusals.load(Relaxed)), (3, 0));
}

#[tokio::test(start_paused = true)]
async fn a_spawned_task_is_refused_rather_than_left_without_a_limit() {
    let spawns = typed("ship", async |_, delivery: Delivery| {
        tokio::spawn(async move { delivery.sends_at("acme", Rate::per_second(1)).await }).await.unwrap()
    });
    let stage = Paused::new();
    let (outbox, _running) = stage.run([spawns]).await;
    stage.schedule(&outbox, &run_of("acme/1", 1)).await;
    let is_refusal = |signal: &Signal| {
        matches!(signal, Signal::AttemptFailed { error, .. } if error.contains("spawned task")).then_some(())
    };
    stage.signals.first("the refusal", is_refusal).await;
}
