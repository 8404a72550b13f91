//! Who gets the turns of an account. The figures are from the paused clock, with default settings.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use keylane::{
    CircuitBreaker, Config, Delivery, HandlerError, Mode, OutboxEvent, Record, RecordTypes, Registration,
    ScheduleOptions,
    admin::{Filter, Stage as State},
    handler::{GenericHandler, Rate},
    inner::FenceRow,
};
use tokio::time::{Instant, sleep};

use super::shared_rates::{Fleet, MODES, assert_within, calls_since};
use crate::{
    guarantees::leases::s,
    ledger::{Ledger, Placed, Step, placed, typed},
    stage::{Stage, until_empty},
    user::User,
};

/// Sends the texts whose keys begin with its id, all for one account.
#[derive(Clone)]
struct Texts {
    ledger: Ledger,
    /// Without one, it does not ask.
    limit: Arc<Mutex<Option<Rate>>>,
    is_down: Arc<Mutex<bool>>,
}

impl Texts {
    fn new(limit: Rate) -> Self {
        Self { ledger: Ledger::default(), limit: Arc::new(Some(limit).into()), is_down: Arc::default() }
    }

    fn handler(&self, id: &str) -> Registration {
        Registration::generic(id, RecordTypes::types([Placed::RECORD_TYPE]), self.clone()).independent()
    }

    fn set(&self, limit: Option<Rate>) {
        *self.limit.lock().unwrap() = limit;
    }

    fn done(&self) -> usize {
        self.ledger.steps(Step::Done).len()
    }

    /// Schedules a text every so often. Returns the longest wait.
    async fn longest_wait(&self, fleet: &Fleet, prefix: &str, count: usize, every: Duration) -> Duration {
        let mut sent = Vec::new();
        for number in 0..count {
            sent.push((format!("{prefix}{number}"), Instant::now()));
            fleet.schedule(&[placed(&sent[number].0, 1)]).await;
            sleep(every).await;
        }
        let has_all = || {
            let done = self.ledger.steps(Step::Done);
            sent.iter().all(|(key, _)| done.iter().any(|it| it.event.key == *key))
        };
        for _ in (0..20).take_while(|_| !has_all()) {
            sleep(s(10)).await;
        }
        let done = self.ledger.steps(Step::Done);
        let at =
            |key: &String| done.iter().find(|it| it.event.key == *key).map_or(Instant::now(), |it| it.at);
        sent.iter().map(|(key, since)| at(key) - *since).max().unwrap()
    }
}

impl GenericHandler for Texts {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        let (event, delivery): (Placed, &Delivery) = (record.decode()?, &record.delivery);
        if !event.key.starts_with(delivery.handler.as_str()) {
            delivery.sends_nothing();
            return Ok(());
        }
        self.ledger.push(Step::Began, &event, delivery);
        let limit = *self.limit.lock().unwrap();
        if let Some(limit) = limit {
            delivery.sends_at("acme", limit).await?;
        }
        if *self.is_down.lock().unwrap() {
            return Err(HandlerError::unavailable(s(1)));
        }
        self.ledger.push(Step::Done, &event, delivery);
        Ok(())
    }
}

fn campaign(prefix: &str, keys: u32) -> Vec<Placed> {
    (0..keys).map(|key| placed(&format!("{prefix}{key}"), 1)).collect()
}

async fn fleet_of(texts: &Texts, mode: Mode, replicas: usize, ids: &[&str]) -> Fleet {
    Fleet::start(Config::default().mode(mode), replicas, || ids.iter().map(|id| texts.handler(id)).collect())
        .await
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_campaign_does_not_delay_another_handler() {
    for (mode, replicas) in [(Mode::Partitioned, 1), (Mode::Partitioned, 3), (Mode::Claimed, 2)] {
        let texts = Texts::new(Rate::per_second(2));
        let fleet = fleet_of(&texts, mode, replicas, &["bulk", "code"]).await;
        let began = Instant::now();
        fleet.schedule(&campaign("bulk-", 400)).await;
        sleep(s(5)).await;
        let waited = texts.longest_wait(&fleet, "code-", 12, s(3)).await;
        assert!(waited < s(5), "{mode:?}, {replicas}: {waited:?}");
        assert!(texts.done() >= 41 * 2 * 9 / 10, "{mode:?}, {replicas}: {}", texts.done());
        assert_within(2, &calls_since(&texts.ledger, began));
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_campaign_does_not_delay_another_tenant() {
    let (texts, mut config) = (Texts::new(Rate::per_second(4)), Config::default());
    config.delivery.tenant_separator = Some("/".to_owned());
    let fleet = Fleet::start(config, 2, || vec![texts.handler("text")]).await;
    fleet.schedule(&campaign("text-big/", 400)).await;
    sleep(s(5)).await;
    let waited = texts.longest_wait(&fleet, "text-small/", 12, s(1)).await;
    assert!(waited < s(5), "{waited:?}");
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn steady_traffic_does_not_pass_an_import() {
    let texts = Texts::new(Rate::per_second(1));
    let fleet = fleet_of(&texts, Mode::Partitioned, 3, &["text"]).await;
    let began = Instant::now();
    fleet.schedule(&campaign("text-import-", 100)).await;
    let waited = texts.longest_wait(&fleet, "text-", 300, s(10) / 9).await;
    let imported = texts.ledger.steps(Step::Done).into_iter().filter(|it| it.event.key.contains("import"));
    let imported = Vec::from_iter(imported.map(|it| it.at - began));
    assert!(waited < s(200) && imported.len() == 100 && imported[99] < s(200), "{waited:?}, {imported:?}");
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_continues_the_line_without_calling_it_all() {
    let texts = Texts::new(Rate::per_second(2));
    let mut fleet = fleet_of(&texts, Mode::Partitioned, 1, &["text"]).await;
    for event in campaign("text-", 60) {
        fleet.schedule(&[event]).await;
        sleep(s(1) / 100).await;
    }
    for _ in 0..3 {
        sleep(s(5)).await;
        fleet.replicas.remove(0).1.shutdown().await;
        fleet.add(vec![texts.handler("text")]).await;
    }
    sleep(s(18)).await;
    let done = Vec::from_iter(texts.ledger.steps(Step::Done).iter().map(|it| it.delivery.id));
    assert_eq!(done, Vec::from_iter(1..=60));
    assert!(texts.ledger.steps(Step::Began).len() <= 130, "{}", texts.ledger.steps(Step::Began).len());
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_vanished_campaign_leaves_no_queue() {
    for (mode, expires) in MODES.into_iter().flat_map(|mode| [(mode, true), (mode, false)]) {
        let texts = Texts::new(Rate::per_second(2));
        let discards = texts.handler("text").on_failure(keylane::OnFailure::Continue);
        let mut fleet = fleet_of(&texts, mode, 0, &[]).await;
        fleet.add(vec![discards]).await;
        let (outbox, life) = (&fleet.replicas[0].0, if expires { s(20) } else { s(9_000) });
        let scheduled = outbox.transaction(async |tx| {
            for event in campaign("text-bulk-", 1_000) {
                outbox.schedule_with(tx, &event, ScheduleOptions::default().expires_after(life)).await?;
            }
            Ok::<_, keylane::ScheduleError>(())
        });
        scheduled.await.unwrap();
        sleep(s(20)).await;
        if !expires {
            let waiting = outbox.admin().records(State::Pending, &Filter::all(), 0, 2_000).await.unwrap();
            let ids = Vec::from_iter(waiting.items.iter().map(|record| record.id));
            outbox.admin().discard_records(keylane::admin::Failures::Records, &ids).await.unwrap();
        }
        let (before, began) = (texts.done(), Instant::now());
        fleet.schedule(&campaign("text-code-", 6)).await;
        sleep(s(5)).await;
        assert!(texts.done() >= before + 6, "{mode:?}, {expires}: {:?}", calls_since(&texts.ledger, began));
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_raised_or_removed_limit_reaches_the_waiting_records() {
    let limits = [Rate::per_minute(1), Rate::new(1, s(3_600))];
    for (mode, old) in MODES.into_iter().flat_map(|mode| limits.map(|old| (mode, old))) {
        let texts = Texts::new(old);
        let fleet = fleet_of(&texts, mode, 2, &["text"]).await;
        fleet.schedule(&campaign("text-", 600)).await;
        sleep(s(70)).await;
        texts.set(Some(Rate::per_second(20)));
        let before = texts.done();
        for _ in (0..115).take_while(|_| texts.done() < before + 100) {
            sleep(s(1)).await;
        }
        let since = Instant::now();
        sleep(s(5)).await;
        let calls = calls_since(&texts.ledger, since);
        assert!(calls.len() >= 90, "{mode:?}, {old:?}: {}", calls.len());
        assert_within(20, &calls);
        texts.set(Some(old));
        sleep(s(5)).await;
        texts.set(None);
        sleep(s(65)).await;
        assert_eq!(texts.done(), 600, "{mode:?}, {old:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_limit_may_differ_in_each_call() {
    let texts = Texts::new(Rate::per_minute(30));
    let fleet = fleet_of(&texts, Mode::Partitioned, 1, &["text"]).await;
    fleet.schedule(&campaign("text-", 50)).await;
    for tenth in 0..300 {
        texts.set(Some(Rate::new(1, s(2) + Duration::from_micros(tenth * 7 % 300))));
        sleep(s(1) / 10).await;
    }
    assert!((14..=16).contains(&texts.done()), "{}", texts.done());
}

#[tokio::test(start_paused = true)]
async fn the_stricter_limit_of_two_handlers_applies() {
    let strict = Texts::new(Rate::per_second(2));
    let loose = Texts { ledger: strict.ledger.clone(), ..Texts::new(Rate::per_second(20)) };
    let fleet = Fleet::start(Config::default(), 1, || vec![strict.handler("a"), loose.handler("b")]).await;
    fleet.schedule(&[campaign("a-", 20), campaign("b-", 200)].concat()).await;
    sleep(s(1)).await;
    let since = Instant::now();
    sleep(s(15)).await;
    assert_within(2, &calls_since(&strict.ledger, since));
    sleep(s(80)).await;
    assert_eq!(strict.done(), 220, "a minute after its last call, a handler's limit no longer applies");
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_paused_handler_leaves_its_turns_to_others_and_keeps_its_line() {
    // In claimed mode, chance decides how many records of each handler a replica has in line.
    for (mode, replicas) in [(Mode::Partitioned, 2), (Mode::Claimed, 1)] {
        let texts = Texts::new(Rate::per_second(2));
        let fleet = fleet_of(&texts, mode, replicas, &["a", "b"]).await;
        let admin = fleet.replicas[0].0.admin();
        fleet.schedule(&[campaign("a-", 200), campaign("b-", 400)].concat()).await;
        sleep(s(5)).await;
        admin.pause_handler("a").await.unwrap();
        sleep(s(15)).await;
        let before = texts.done();
        sleep(s(100)).await;
        assert!(texts.done() - before >= 180, "{mode:?}: {}", texts.done() - before);
        admin.resume_handler("a").await.unwrap();
        sleep(s(35)).await;
        let of_a = || texts.ledger.steps(Step::Done).iter().filter(|it| it.delivery.handler == "a").count();
        let before = of_a();
        sleep(s(20)).await;
        assert!((17..=23).contains(&(of_a() - before)), "{mode:?}: {}", of_a() - before);
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn an_outage_does_not_move_the_line_into_retries() {
    let texts = Texts::new(Rate::per_second(5));
    let handlers = || vec![texts.handler("text").circuit_breaker(CircuitBreaker::default())];
    let fleet = Fleet::start(Config::default(), 1, handlers).await;
    fleet.schedule(&campaign("text-", 600)).await;
    sleep(s(5)).await;
    *texts.is_down.lock().unwrap() = true;
    sleep(s(20)).await;
    let retrying = fleet.replicas[0].0.admin().overview().await.unwrap().backlog.retrying.value;
    assert!(retrying <= 20 * 5, "only those whose turns have passed: {retrying}");
    *texts.is_down.lock().unwrap() = false;
    sleep(s(40)).await;
    let before = texts.done();
    sleep(s(10)).await;
    assert!(texts.done() - before >= 45, "{}", texts.done() - before);
}

/// Their estimated times are hours away, so only the account in their stops can bring them back.
pub(crate) async fn a_build_without_the_limit_drains_the_line<T: User>(stage: &Stage<T>) {
    let texts = Texts::new(Rate::new(1, s(3_600)));
    let (outbox, running) = stage.run([texts.handler("text")]).await;
    let second = |event: &Placed| placed(&event.key, 2);
    let first = campaign("text-", 20);
    stage.schedule(&outbox, &[first.clone(), first.iter().map(second).collect()].concat()).await;
    texts.ledger.until(Step::Began, None, 21).await;
    running.shutdown().await;
    assert_eq!(texts.done(), 1);
    texts.set(None);
    let (outbox, running) = stage.run([texts.handler("text")]).await;
    until_empty(&outbox).await;
    running.shutdown().await;
    assert!(first.iter().all(|event| texts.ledger.done_of(&event.key) == [1, 2]));
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_tenant_whose_calls_end_before_they_ask_delays_no_other() {
    let (ledger, is_down, mut config) = (Ledger::default(), Arc::new(Mutex::new(false)), Config::default());
    config.delivery.tenant_separator = Some("/".to_owned());
    let handlers = || {
        let (ledger, is_down) = (ledger.clone(), Arc::clone(&is_down));
        vec![typed("text", move |event, delivery| {
            let (ledger, is_down) = (ledger.clone(), *is_down.lock().unwrap());
            async move {
                if is_down && event.key.starts_with("a/") {
                    return Err(HandlerError::new("busy").deferred(s(30)));
                }
                delivery.sends_at("acme", Rate::per_second(4)).await?;
                ledger.push(Step::Done, &event, &delivery);
                Ok(())
            }
        })]
    };
    let fleet = Fleet::start(config, 1, handlers).await;
    fleet.schedule(&[campaign("a/", 100), campaign("b/", 100)].concat()).await;
    sleep(s(2)).await;
    *is_down.lock().unwrap() = true;
    let since = Instant::now();
    sleep(s(10)).await;
    assert!(calls_since(&ledger, since).len() >= 36, "{}", calls_since(&ledger, since).len());
}

/// Their estimates are hours away. An operator's retry of one tells the raised limit.
pub(crate) async fn records_are_woken_in_both_modes_but_not_by_a_stranger<T: User>(stage: &Stage<T>) {
    for mode in MODES {
        let (texts, store) = (Texts::new(Rate::new(1, s(3_600))), stage.store());
        let id = mode.as_str();
        let builder = stage.builder().await.config(stage.config.clone().mode(mode));
        let outbox = builder.handler(texts.handler(id)).build().await.unwrap();
        let (running, admin) = (outbox.start().await.unwrap(), outbox.admin());
        stage.schedule(&outbox, &campaign(&format!("{id}-"), 6)).await;
        let mut waiting = Vec::new();
        while waiting.len() < 5 {
            sleep(s(1) / 50).await;
            waiting = admin.deferred(&Filter::all(), 0, 10).await.unwrap();
        }
        let stranger = FenceRow::of_settler(
            "00000000-0000-0000-0000-000000000001".parse().unwrap(),
            store.server().await.unwrap(),
        );
        assert_eq!(store.wake(stranger, &[waiting[0].id]).await.unwrap(), 0, "{mode:?}");
        texts.set(Some(Rate::per_second(50)));
        assert!(admin.retry(waiting[0].id).await.unwrap());
        texts.ledger.until_done(6).await;
        running.shutdown().await;
        admin.retire_handler(id).await.unwrap();
    }
}
