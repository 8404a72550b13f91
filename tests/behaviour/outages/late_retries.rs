//! Without a breaker, records that have used up the default retries are retried slowly: with default settings, on the
//! paused clock.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use keylane::{
    Config, Delivery, HandlerError, Mode, OnFailure, Outbox, Registration, RetryPolicy, Running,
    admin::{Filter, Status},
    handler::{BatchHandler, BatchResults, Rate},
    memory::Memory,
    testing::{advance, run_once},
};
use keylane_testkit::log::Log;
use tokio::time::{Instant, sleep};

use super::service::{MODES, down, refuses_the_dealt, status_500};
use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Placed, Step, dealt, placed, typed},
};

struct Service {
    stage: Paused,
    outbox: Outbox<Memory>,
    running: Running,
}

impl Service {
    async fn start(config: Config, handlers: impl IntoIterator<Item = Registration>) -> Self {
        Self::on(Paused { config, ..Paused::new() }, handlers).await
    }

    async fn on(stage: Paused, handlers: impl IntoIterator<Item = Registration>) -> Self {
        let outbox = stage.outbox(handlers).await;
        let running = outbox.start().await.unwrap();
        sleep(s(1)).await;
        Self { stage, outbox, running }
    }

    async fn schedule(&self, events: &[Placed]) {
        self.stage.schedule(&self.outbox, events).await;
    }

    async fn failed(&self) -> u64 {
        self.outbox.admin().counts().await.unwrap().of(Status::Failed)
    }

    async fn alarms(&self) -> Vec<&'static str> {
        self.outbox.admin().overview().await.unwrap().alarms.iter().map(|alarm| alarm.kind.as_str()).collect()
    }
}

fn from_toml(text: &str) -> Config {
    toml::from_str(text).unwrap()
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn keys_recover_from_an_outage_without_an_operator() {
    let unordered = from_toml("delivery.stop_on_first_failure = false");
    let written_and_read = from_toml(&toml::to_string(&Config::default()).unwrap());
    for config in [Config::default(), Config::default().mode(Mode::Claimed), unordered, written_and_read] {
        for (outage, within) in [(30, 40), (120, 70), (600, 160)] {
            let ledger = Ledger::default();
            let service = Service::start(config.clone(), [down(&ledger, 0..outage, status_500)]).await;
            service.schedule(&dealt(5, 4)).await;
            sleep(s(outage + within)).await;
            assert_eq!((service.failed().await, ledger.steps(Step::Done).len()), (0, 20), "{outage} s");
            assert_eq!(service.alarms().await, [""; 0]);
            if config.mode == Mode::Partitioned && config.delivery.stop_on_first_failure {
                ledger.assert_in_order();
            }
        }
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_bad_record_raises_a_warning_at_once_and_fails_at_max_unavailable() {
    for mode in MODES {
        let ((log, _guard), ledger) = (Log::begin(), Ledger::default());
        let mut config = Config::default().mode(mode);
        config.retry.max_unavailable = s(3_600);
        let service = Service::start(config, [refuses_the_dealt(&ledger)]).await;
        service.schedule(&[placed("key", 1), placed("sound", 1)]).await;
        sleep(s(13)).await;
        assert_eq!((log.lines_with("[ALERT]").len(), service.alarms().await.len()), (0, 0));
        sleep(s(2)).await;
        assert_eq!(service.alarms().await, ["retries_exhausted"]);
        sleep(s(15)).await;
        let alerts = log.lines_with("[ALERT]");
        let says_how = |line: &String| line.contains("keylane failed list --state retrying");
        assert!(alerts.len() == 2 && alerts.iter().all(says_how), "the record and the alarm: {alerts:?}");

        // The alarm is in the table, so it survives a deploy.
        service.running.shutdown().await;
        let service = Service::on(service.stage, [refuses_the_dealt(&ledger)]).await;
        sleep(s(3_500)).await;
        assert_eq!(service.alarms().await, ["undelivered", "retries_exhausted"]);
        assert_eq!(log.lines_with("has used up its retries").len(), 1);
        sleep(s(75)).await;
        assert_eq!((service.failed().await, service.alarms().await), (1, vec!["failed"]));
        let calls = ledger.steps(Step::Failed).len();
        assert!((20..40).contains(&calls), "{calls}");
        let failed = service.outbox.admin().failed(&Filter::all(), 0, 1).await.unwrap();
        assert_eq!(failed[0].last_error.as_deref(), Some("status 500"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_number_of_retries_that_was_chosen_is_final() {
    type Choose = fn(Registration) -> Registration;
    let (plain, default): (Choose, _) = (|handler| handler, Config::default);
    let chosen = from_toml("retry.max_retries = 3");
    let mut assigned = default();
    assigned.retry.max_retries = 2;
    let cases: [(&str, Config, Choose); 9] = [
        ("on the handler", default(), |handler| handler.retry(RetryPolicy::default().max_retries(3))),
        ("never", default(), |handler| handler.retry(RetryPolicy::never())),
        ("a schedule", default(), |handler| handler.retry(RetryPolicy::schedule([s(1); 3]))),
        ("in the settings", chosen.clone(), plain),
        ("written and read", from_toml(&toml::to_string(&chosen).unwrap()), plain),
        ("for a handler with its own backoff", chosen, |handler| handler.retry(RetryPolicy::fixed(s(1)))),
        ("delays in the settings", from_toml("retry.delays = [\"1s\"]"), plain),
        ("assigned", assigned, plain),
        ("no time to wait", from_toml("retry.max_unavailable = \"0s\""), plain),
    ];
    for (case, config, choose) in cases {
        let service = Service::start(config, [choose(refuses_the_dealt(&Ledger::default()))]).await;
        service.schedule(&dealt(1, 1)).await;
        sleep(s(15)).await;
        assert_eq!(service.failed().await, 1, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failure_that_is_final_or_frees_the_key_is_not_put_off() {
    let ledger = Ledger::default();
    let not_retried = RetryPolicy::default().retry_on(["timeout"]);
    for (case, handler, failed, dead_letters) in [
        ("permanent", ledger.handler("mailer", |_, _| Err(HandlerError::permanent("no"))), 1, 0),
        ("another class", refuses_the_dealt(&ledger).retry(not_retried), 1, 0),
        ("continue", refuses_the_dealt(&ledger).on_failure(OnFailure::Continue), 1, 0),
        ("a fallback", refuses_the_dealt(&ledger).dead_letter_table(), 0, 1),
    ] {
        let service = Service::start(Config::default(), [handler]).await;
        service.schedule(&dealt(1, 1)).await;
        sleep(s(15)).await;
        let overview = service.outbox.admin().overview().await.unwrap();
        assert_eq!(
            (overview.backlog.failed.value, overview.dead_letters.value),
            (failed, dead_letters),
            "{case}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_test_does_not_wait_for_late_retries() {
    let (stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
    let outbox = stage.outbox([refuses_the_dealt(&ledger)]).await;
    stage.schedule(&outbox, &dealt(1, 1)).await;
    keylane::testing::run_until_idle(&outbox).await.unwrap();
    assert_eq!(ledger.steps(Step::Failed).len(), 4);
    assert_eq!(outbox.admin().counts().await.unwrap().of(Status::Failed), 1);
}

/// Calls for the keys of `dealt` take this long and fail.
fn slow_to_refuse(ledger: &Ledger, id: &str, takes: Duration) -> Registration {
    let ledger = ledger.clone();
    typed(id, move |event, delivery| {
        let ledger = ledger.clone();
        async move {
            ledger.push(Step::Began, &event, &delivery);
            if event.key.starts_with("key") {
                sleep(takes).await;
                return Err(status_500());
            }
            Ok(())
        }
    })
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn late_retries_do_not_delay_sound_records() {
    type Handlers = fn(&Ledger) -> Vec<Registration>;
    let cases: [(&str, u32, Handlers); 3] = [
        ("calls that hang", 130, |ledger| vec![slow_to_refuse(ledger, "mailer", s(3_600))]),
        ("six handlers that hang", 22, |ledger| {
            (0..6).map(|number| slow_to_refuse(ledger, &format!("mailer-{number}"), s(3_600))).collect()
        }),
        ("a rate", 200, |ledger| vec![slow_to_refuse(ledger, "mailer", s(0)).rate(Rate::per_second(2))]),
    ];
    for (mode, (case, keys, handlers)) in
        cases.map(|case| (Mode::Partitioned, case)).into_iter().chain([(Mode::Claimed, cases[0])])
    {
        let (ledger, mut config) = (Ledger::default(), Config::default().mode(mode));
        (config.delivery.concurrency, config.retry.max_unavailable) = (32, s(2_000));
        let service = Service::start(config, handlers(&ledger)).await;
        service.schedule(&dealt(keys, 1)).await;
        // Until the ordinary retries are used up.
        sleep(s(660)).await;
        assert_eq!(service.failed().await, 0, "{case}");
        // This includes the last calls, at `max_unavailable`.
        let mut scheduled = BTreeMap::new();
        for number in 0..150 {
            let key = format!("sound-{number}");
            service.schedule(&[placed(&key, 1)]).await;
            scheduled.insert(key, Instant::now());
            sleep(s(11)).await;
        }
        let calls = ledger.steps(Step::Began);
        let waits =
            Vec::from_iter(calls.iter().filter_map(|call| Some(call.at - *scheduled.get(&call.event.key)?)));
        assert!(waits.len() >= 150 && waits.iter().all(|wait| *wait < s(3)), "{case}, {mode:?}: {waits:?}");
        assert!(service.failed().await > 0, "{case}");
    }
}

/// Fails each record by itself until this time.
struct BulkApi(Instant);

impl BatchHandler for BulkApi {
    type Event = Placed;

    async fn handle(&self, events: Vec<Placed>, _: &[&Delivery]) -> BatchResults {
        let result = |_| if Instant::now() < self.0 { Err(HandlerError::new("status 503")) } else { Ok(()) };
        events.iter().map(result).collect()
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn the_late_retries_of_a_batch_count_as_one_call_of_its_rate() {
    let handler = Registration::mixed_batch("index", 100, BulkApi(Instant::now() + s(60)));
    let service = Service::start(Config::default(), [handler.rate(Rate::per_second(5))]).await;
    service.schedule(&dealt(2_000, 1)).await;
    sleep(s(55)).await;
    assert_eq!(service.outbox.admin().counts().await.unwrap().of(Status::Delayed), 2_000);
    sleep(s(155)).await;
    let counts = service.outbox.admin().counts().await.unwrap();
    assert_eq!([Status::Delayed, Status::Failed].map(|status| counts.of(status)), [0, 0]);
}

/// Fails each call as a whole, and counts them.
struct Unreachable(Arc<AtomicU32>);

impl BatchHandler for Unreachable {
    type Event = Placed;

    async fn handle(&self, _: Vec<Placed>, _: &[&Delivery]) -> BatchResults {
        self.0.fetch_add(1, Relaxed);
        vec![Err(HandlerError::new("connection refused"))]
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_batch_that_fails_as_a_whole_takes_a_quarter_of_its_rate() {
    let calls = Arc::new(AtomicU32::new(0));
    let handler = Registration::mixed_batch("index", 100, Unreachable(Arc::clone(&calls)));
    let service = Service::start(Config::default(), [handler.rate(Rate::per_second(5))]).await;
    service.schedule(&dealt(300, 1)).await;
    sleep(s(400)).await;
    calls.store(0, Relaxed);
    sleep(s(100)).await;
    assert!((100..=135).contains(&calls.load(Relaxed)), "{calls:?}");
}

#[tokio::test(start_paused = true)]
async fn a_test_that_lets_time_pass_sees_the_late_retries() {
    let (stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
    let outbox = stage.outbox([refuses_the_dealt(&ledger)]).await;
    stage.schedule(&outbox, &[placed("key", 1)]).await;
    for calls in 1..=6 {
        assert_eq!(run_once(&outbox).await.unwrap().of(Status::Delayed), 1);
        assert_eq!(ledger.steps(Step::Failed).len(), calls);
        advance(&outbox, s(600)).await.unwrap();
    }
    advance(&outbox, s(86_400)).await.unwrap();
    assert_eq!(run_once(&outbox).await.unwrap().of(Status::Failed), 1);
}

/// A service whose bug has failed a hundred records for half an hour, and the switch that fixes it.
async fn failing_slowly(config: Config, ledger: &Ledger) -> (Service, Arc<AtomicU32>) {
    let fixed = Arc::new(AtomicU32::new(0));
    let is_fixed = Arc::clone(&fixed);
    let decide = move |_: &Placed, _: &Delivery| match is_fixed.load(Relaxed) {
        0 => Err(HandlerError::new("a bug")),
        _ => Ok(()),
    };
    let service = Service::start(config, [ledger.handler("h", decide)]).await;
    service.schedule(&Vec::from_iter((0..100).map(|key| placed(&format!("key-{key}"), 1)))).await;
    sleep(s(1_800)).await;
    (service, fixed)
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn retrying_all_includes_slow_retries_and_discarding_all_does_not() {
    for config in [Config::default(), Config::default().mode(Mode::Claimed)] {
        let ledger = Ledger::default();
        let (service, fixed) = failing_slowly(config, &ledger).await;
        service.schedule(&[placed("fresh", 1)]).await;
        sleep(Duration::from_millis(500)).await;
        let admin = service.outbox.admin();
        assert_eq!(admin.discard_all(&Filter::all(), 0).await.unwrap().changed, 0);
        fixed.store(1, Relaxed);
        assert_eq!(admin.retry_all(&Filter::all(), 0).await.unwrap().changed, 100, "not the ordinary retry");
        service.outbox.settled("key-7", s(5)).await.unwrap();
        sleep(s(5)).await;
        assert_eq!(ledger.steps(Step::Done).len(), 101);
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn settled_reports_a_key_behind_slow_retries_at_once() {
    let (service, _) = failing_slowly(Config::default(), &Ledger::default()).await;
    let began = Instant::now();
    let error = service.outbox.settled("key-7", s(60)).await.unwrap_err().to_string();
    assert!(error.starts_with("the key is blocked") && error.contains("keylane failed retry"), "{error}");
    assert!(began.elapsed() < s(1));
}
