//! Every wait ends: `max_unavailable` runs from a stored time, and an alarm ends with its records.

use std::time::Duration;

use keylane::{
    CircuitBreaker, HandlerError, Mode, Outbox, Registration, RetryPolicy, Signal,
    admin::{Failures, Status},
};
use tokio::time::{Instant, sleep};

use super::{
    evidence::Notifier,
    service::{MODES, Service, down, refuses_the_dealt, status_500},
};
use crate::{
    guarantees::leases::s,
    ledger::{Ledger, Step, dealt},
    stage::Stage,
    user::User,
};

/// The default delays, which add up to 14 s, and this limit.
fn within(seconds: u64) -> RetryPolicy {
    RetryPolicy::default().max_unavailable(s(seconds))
}

fn dead_destination() -> Registration {
    Registration::typed("mailer", Notifier { ledger: Ledger::default(), up_at: Instant::now() + s(1 << 20) })
}

/// Each instance is shut down after its first call.
async fn survives_restarts<T: User>(stage: &Stage<T>, mode: Mode) {
    let (ledger, limit) = (Ledger::default(), Duration::from_secs(1));
    let mut config = stage.config.clone();
    config.mode = mode;
    for deploy in 0..2 {
        let handler = ledger.handler("mailer", move |_, _| Err(HandlerError::unavailable(limit * 2)));
        let handler = handler
            .retry(RetryPolicy::never().max_unavailable(limit))
            .circuit_breaker(CircuitBreaker::default());
        let outbox: Outbox<T::Db> =
            stage.builder().await.config(config.clone()).handler(handler).build().await.unwrap();
        if deploy == 0 {
            stage.schedule(&outbox, &dealt(1, 1)).await;
        }
        let running = outbox.start().await.unwrap();
        ledger.until(Step::Failed, None, deploy + 1).await;
        running.shutdown().await;
        let failed = outbox.admin().counts().await.unwrap().of(Status::Failed);
        assert_eq!(failed + 1, ledger.steps(Step::Failed).len() as u64, "only the second failure counts");
    }
}

pub(crate) async fn the_wait_of_a_record_survives_restarts<T: User>(stage: &Stage<T>) {
    survives_restarts(stage, Mode::Partitioned).await;
}

pub(crate) async fn the_wait_of_a_claimed_record_survives_restarts<T: User>(stage: &Stage<T>) {
    survives_restarts(stage, Mode::Claimed).await;
}

/// With many keys the circuit opens, and most records are not called before the limit.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn records_end_on_time_unless_a_young_circuit_holds_them_back() {
    let cases = [(1, 8, 6, false), (9, 8, 6, false), (600, 120, 500, false), (60, 120, 50, true)];
    for mode in MODES {
        for case @ (keys, limit, interval, is_named) in cases {
            let ledger = Ledger::default();
            let handler = || if is_named { dead_destination() } else { refuses_the_dealt(&ledger) };
            let handlers = || vec![handler().concurrency(4).retry(within(limit))];
            let mut service = Service::start(mode, 1, handlers).await;
            service.schedule(&dealt(keys, 1)).await;
            // After a deploy, each of the four attempts waits for a poll, which takes up to 2.2 s. A record that the
            // circuit has held back waits up to 2 s more, after the call that backdates it.
            for second in 1..=limit + 14 + 9 + 2 {
                sleep(s(1)).await;
                assert!(second > limit || service.failed().await == 0, "{mode:?}, {case:?}");
                if second % interval == 0 {
                    service.deploy(handlers()).await;
                }
            }
            assert_eq!(service.failed().await, u64::from(keys), "{mode:?}, {case:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn with_frequent_deploys_a_backlog_ends_at_the_pace_of_probes() {
    for mode in MODES {
        let ledger = Ledger::default();
        let handlers = || vec![refuses_the_dealt(&ledger).concurrency(4).retry(within(120))];
        let mut service = Service::start(mode, 1, handlers).await;
        service.schedule(&dealt(60, 1)).await;
        for deploy in 1..=40 {
            sleep(s(50)).await;
            assert!(deploy > 3 || service.failed().await < 30, "{mode:?}: the circuit was lifted");
            service.deploy(handlers()).await;
        }
        assert_eq!(service.failed().await, 60, "{mode:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_that_comes_late_in_an_outage_gets_the_whole_limit() {
    for mode in MODES {
        let ledger = Ledger::default();
        let service =
            Service::start(mode, 1, || vec![down(&ledger, 0..160, status_500).retry(within(100))]).await;
        service.schedule(&dealt(30, 1)).await;
        sleep(s(90)).await;
        service.trickle(30, s(1)).await;
        sleep(s(120)).await;
        assert_eq!((service.failed().await, ledger.steps(Step::Done).len()), (30, 30), "{mode:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pause_is_no_time_of_failing() {
    for mode in MODES {
        let ledger = Ledger::default();
        let service =
            Service::start(mode, 1, || vec![down(&ledger, 0..360, status_500).retry(within(100))]).await;
        service.schedule(&dealt(30, 1)).await;
        sleep(s(5)).await;
        service.admin().pause_handler("mailer").await.unwrap();
        service.trickle(30, s(10)).await;
        service.admin().resume_handler("mailer").await.unwrap();
        sleep(s(60)).await;
        service.assert_unharmed(&ledger, 60).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_operators_retry_starts_the_wait_anew() {
    for mode in MODES {
        let ledger = Ledger::default();
        let service =
            Service::start(mode, 1, || vec![down(&ledger, 0..190, status_500).retry(within(100))]).await;
        service.schedule(&dealt(30, 1)).await;
        sleep(s(130)).await;
        assert_eq!(service.failed().await, 30);
        service.admin().retry_records(Failures::Records, &Vec::from_iter(1..=30)).await.unwrap();
        sleep(s(60)).await;
        service.assert_unharmed(&ledger, 30).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_joins_its_listed_schedule_once_its_failures_count() {
    let errors: [fn() -> HandlerError; 2] = [status_500, || HandlerError::unavailable(s(1))];
    for error in errors {
        let ledger = Ledger::default();
        let policy = RetryPolicy::schedule([1, 10, 100, 300].map(s)).max_unavailable(s(50));
        let handlers = || vec![down(&ledger, 0..9_999, error).retry(policy.clone())];
        let mut service = Service::start(Mode::Partitioned, 1, handlers).await;
        service.schedule(&dealt(1, 1)).await;
        sleep(s(40)).await;
        service.deploy(handlers()).await;
        sleep(s(430)).await;
        let calls = ledger.steps(Step::Failed);
        let pauses = Vec::from_iter(calls.windows(2).map(|two| (two[1].at - two[0].at).as_secs()));
        assert!(
            matches!(&pauses[..], [1, waits @ .., 100, 300] if waits.iter().all(|wait| *wait < 25)),
            "{pauses:?}"
        );
        assert_eq!(service.failed().await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_listed_schedule_keeps_the_delay_that_the_target_asks_for() {
    let errors: [fn() -> HandlerError; 2] =
        [|| status_500().retry_after(s(90)), || HandlerError::unavailable(s(90)).retry_after(s(90))];
    for error in errors {
        let ledger = Ledger::default();
        let handlers = || vec![down(&ledger, 0..200, error).retry(RetryPolicy::standard_webhooks())];
        let service = Service::start(Mode::Partitioned, 1, handlers).await;
        service.schedule(&dealt(1, 1)).await;
        sleep(s(300)).await;
        let calls = ledger.steps(Step::Began);
        assert_eq!(Vec::from_iter(calls.windows(2).map(|two| (two[1].at - two[0].at).as_secs())), [90; 3]);
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn the_alarm_ends_within_a_minute_of_its_last_record() {
    for case @ (keys, is_named) in [(2, false), (30, false), (2, true), (30, true)] {
        let ledger = Ledger::default();
        let handler = || if is_named { dead_destination() } else { refuses_the_dealt(&ledger) };
        let policy = RetryPolicy::schedule([1, 3_600].map(s)).unavailable_alarm(s(30));
        let service = Service::start(Mode::Partitioned, 1, || vec![handler().retry(policy.clone())]).await;
        let has_outage = async || {
            service.admin().overview().await.unwrap().alarms.iter().any(|it| it.kind.as_str() == "outage")
        };
        service.schedule(&dealt(keys, 1)).await;
        sleep(s(200)).await;
        service.admin().discard_records(Failures::Records, &Vec::from_iter(2..=30)).await.unwrap();
        sleep(s(60)).await;
        assert!(has_outage().await, "{case:?}: one record still waits");
        service.admin().discard_records(Failures::Records, &Vec::from_iter(1..=30)).await.unwrap();
        sleep(s(60)).await;
        assert!(!has_outage().await, "{case:?}");
        assert_eq!(service.signals(|signal| matches!(signal, Signal::TargetBack { .. })), 1, "{case:?}");
    }
}
