//! Behind a circuit breaker a failure counts only with evidence that the target works. All settings are the defaults, and
//! the clock is paused.

use std::time::Duration;

use keylane::{
    CircuitBreaker, Config, HandlerError, Mode, Registration, RetryPolicy, Signal, admin::Status,
    testing::run_until_idle,
};
use tokio::time::{Instant, sleep};

use super::service::{MODES, Service, down, refuses_the_dealt, status_500};
use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Placed, Step, dealt, placed, typed},
    stage::until_empty,
};

#[tokio::test(start_paused = true)]
async fn three_keys_wait_through_an_outage_at_growing_intervals() {
    let ledger = Ledger::default();
    let service = Service::start(Mode::Partitioned, 1, || vec![down(&ledger, 0..48, status_500)]).await;
    service.schedule(&dealt(3, 1)).await;
    service.assert_unharmed(&ledger, 3).await;
    let calls =
        Vec::from_iter(ledger.steps(Step::Began).into_iter().filter(|call| call.event.key == "key-1"));
    let pauses = Vec::from_iter(calls.windows(2).map(|two| (two[1].at - two[0].at).as_secs()));
    assert_eq!(pauses, [2, 4, 8, 10, 10, 10, 10]);
}

#[tokio::test(start_paused = true)]
async fn probes_keep_their_pace_when_few_keys_have_long_backlogs() {
    let ledger = Ledger::default();
    let service = Service::start(Mode::Partitioned, 1, || vec![down(&ledger, 0..200, status_500)]).await;
    service.schedule(&dealt(12, 1)).await;
    sleep(s(5)).await;
    service.schedule(&dealt(12, 10)[12..]).await;
    sleep(s(200)).await;
    service.assert_unharmed(&ledger, 120).await;
    let longest = ledger.steps(Step::Began).windows(2).map(|two| two[1].at - two[0].at).max().unwrap();
    assert!(longest <= s(11), "{longest:?}");
    assert!(ledger.steps(Step::Failed).len() <= 40);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn an_outage_fails_nothing_at_any_traffic_with_any_replicas() {
    for mode in MODES {
        for (replicas, events, interval) in [(1, 14, 3), (3, 42, 1), (8, 42, 1), (2, 3, 60)] {
            let ledger = Ledger::default();
            let outage = 1..u64::from(events) * interval;
            let handlers = || vec![down(&ledger, outage.clone(), status_500)];
            let service = Service::start(mode, replicas, handlers).await;
            service.trickle(events, s(interval)).await;
            service.assert_unharmed(&ledger, events as usize).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_without_retries_outlasts_an_outage_behind_its_handlers_own_breaker() {
    let ledger = Ledger::default();
    let handlers = || {
        vec![
            down(&ledger, 1..40, status_500)
                .retry(RetryPolicy::never())
                .circuit_breaker(CircuitBreaker::default()),
        ]
    };
    let service = Service::start(Mode::Partitioned, 1, handlers).await;
    service.trickle(3, s(2)).await;
    service.assert_unharmed(&ledger, 3).await;
}

#[tokio::test(start_paused = true)]
async fn restarts_during_an_outage_cost_no_attempts() {
    for mode in MODES {
        let ledger = Ledger::default();
        let handlers = || vec![down(&ledger, 0..60, status_500)];
        let mut service = Service::start(mode, 1, handlers).await;
        service.schedule(&dealt(3, 1)).await;
        for _ in 0..10 {
            sleep(s(5)).await;
            service.deploy(handlers()).await;
        }
        service.assert_unharmed(&ledger, 3).await;
    }
}

/// The target refuses new calls, and finishes the slow ones that it has accepted.
#[tokio::test(start_paused = true)]
async fn late_successes_of_a_graceful_shutdown_are_no_evidence() {
    let (ledger, stops_at) = (Ledger::default(), Instant::now() + s(6));
    let handler = || {
        let ledger = ledger.clone();
        typed("mailer", move |event, delivery| {
            let ledger = ledger.clone();
            async move {
                if (stops_at..stops_at + s(45)).contains(&Instant::now()) {
                    return Err(status_500());
                }
                let id = delivery.id.unsigned_abs();
                sleep(if id.is_multiple_of(20) { s(2 + id / 20 % 11) } else { Duration::ZERO }).await;
                ledger.push(Step::Done, &event, &delivery);
                Ok(())
            }
        })
    };
    let service = Service::start(Mode::Partitioned, 1, || vec![handler()]).await;
    service.trickle(800, Duration::from_millis(20)).await;
    service.assert_unharmed(&ledger, 800).await;
    assert_eq!(service.signals(|signal| matches!(signal, Signal::CircuitOpened { .. })), 1);
}

/// The second call begins in the outage, and times out after other calls have succeeded again.
#[tokio::test(start_paused = true)]
async fn a_call_that_hangs_beyond_the_outage_costs_no_second_attempt() {
    let (ledger, up_at) = (Ledger::default(), Instant::now() + s(15));
    let handler = || {
        let ledger = ledger.clone();
        let handler = typed("mailer", move |event, delivery| {
            let ledger = ledger.clone();
            async move {
                if Instant::now() < up_at {
                    std::future::pending::<()>().await;
                }
                ledger.push(Step::Done, &event, &delivery);
                Ok(())
            }
        });
        vec![handler.timeout(s(10)).retry(RetryPolicy::default().max_retries(1))]
    };
    let service = Service::start(Mode::Partitioned, 1, handler).await;
    service.schedule(&dealt(1, 1)).await;
    sleep(s(16)).await;
    service.trickle(1, s(0)).await;
    service.assert_unharmed(&ledger, 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_success_during_a_hanging_attempt_is_evidence_for_the_next() {
    let handler = || {
        let hangs = typed("mailer", |event, _| async move {
            sleep(s(if event.key.starts_with("key") { 60 } else { 0 })).await;
            Ok(())
        });
        vec![hangs.timeout(s(10)).retry(RetryPolicy::default().max_retries(1))]
    };
    let service = Service::start(Mode::Partitioned, 1, handler).await;
    service.schedule(&dealt(1, 1)).await;
    sleep(s(16)).await;
    service.trickle(1, s(25)).await;
    assert_eq!(service.failed().await, 1);
}

#[tokio::test(start_paused = true)]
async fn the_limit_is_that_of_the_errors_own_policy() {
    let ledger = Ledger::default();
    let patient = || status_500().with_policy(RetryPolicy::default().max_unavailable(s(3600)).into());
    let handlers = || vec![down(&ledger, 0..60, patient).retry(RetryPolicy::default().max_unavailable(s(8)))];
    let service = Service::start(Mode::Partitioned, 1, handlers).await;
    service.schedule(&dealt(30, 1)).await;
    service.assert_unharmed(&ledger, 30).await;
}

#[tokio::test(start_paused = true)]
async fn a_bad_record_among_successes_uses_up_its_retries_on_schedule() {
    for mode in MODES {
        let ledger = Ledger::default();
        let service = Service::start(mode, 1, || vec![refuses_the_dealt(&ledger)]).await;
        service.schedule(&dealt(1, 1)).await;
        service.trickle(16, s(1)).await;
        assert_eq!(service.failed().await, 1);
        let attempts = Vec::from_iter(ledger.steps(Step::Failed).iter().map(|call| call.delivery.attempt));
        assert_eq!(attempts, [1, 2, 3, 4]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_bad_record_raises_the_alarm_and_fails_after_max_unavailable() {
    let ledger = Ledger::default();
    let handlers = || vec![refuses_the_dealt(&ledger).retry(RetryPolicy::default().max_unavailable(s(600)))];
    let service = Service::start(Mode::Partitioned, 1, handlers).await;
    service.schedule(&dealt(1, 1)).await;
    sleep(s(590)).await;
    assert_eq!(service.failed().await, 0);
    assert_eq!(service.signals(|signal| matches!(signal, Signal::TargetAway { .. })), 1);
    sleep(s(40)).await;
    assert_eq!(service.failed().await, 1);
}

#[tokio::test(start_paused = true)]
async fn sound_records_pass_many_bad_ones_which_use_up_their_retries() {
    let setups = [(Mode::Partitioned, false, 20), (Mode::Partitioned, true, 20), (Mode::Claimed, false, 20)];
    for (mode, grouped, interval) in setups.into_iter().chain([(Mode::Partitioned, false, 120)]) {
        let ledger = Ledger::default();
        let handlers = || match grouped {
            true => [refuses_the_dealt(&ledger), Ledger::default().keeper("books")]
                .map(|it| it.group("all"))
                .into(),
            false => vec![refuses_the_dealt(&ledger)],
        };
        let service = Service::start(mode, 1, handlers).await;
        service.schedule(&dealt(500, 1)).await;
        for number in 1..=4 {
            sleep(s(interval)).await;
            let began = Instant::now();
            service.schedule(&[placed("sound", number)]).await;
            ledger.until(Step::Done, Some("sound"), number as usize).await;
            assert!(began.elapsed() < s(1), "{mode:?}, {grouped}: {:?}", began.elapsed());
        }
        // So far most first attempts have failed, which could be a partial outage.
        assert_eq!(service.failed().await, 0);
        service.trickle(32, Duration::from_millis(200)).await;
        service.trickle(8, s(20)).await;
        assert_eq!(service.failed().await, 500, "{mode:?}, {grouped}, {interval}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sound_record_is_found_behind_newer_bad_ones() {
    for mode in MODES {
        let ledger = Ledger::default();
        let service = Service::start(mode, 1, || vec![refuses_the_dealt(&ledger)]).await;
        service.schedule(&dealt(500, 1)).await;
        sleep(s(20)).await;
        service.schedule(&["sound", "key-a", "key-b", "key-c"].map(|key| placed(key, 1))).await;
        sleep(s(1)).await;
        assert_eq!(ledger.done_of("sound"), [1], "{mode:?}");
    }
}

/// The target takes 20 calls per window, and says how long to wait for the next.
#[tokio::test(start_paused = true)]
async fn pacing_raises_no_outage_alarm() {
    type Refusal = fn(Duration) -> HandlerError;
    let ways: [(u64, Refusal); 2] = [
        (1, HandlerError::unavailable),
        (60, |wait| HandlerError::new("status 429").uncounted(wait).retry_after(wait)),
    ];
    for (window, refusal) in ways {
        let (ledger, began) = (Ledger::default(), Instant::now());
        let handlers = || {
            let taken = std::sync::Mutex::new((0, 0));
            vec![ledger.handler("mailer", move |_, _| {
                let (now, mut taken) = (began.elapsed().as_secs() / window, taken.lock().unwrap());
                *taken = (now, if taken.0 == now { taken.1 + 1 } else { 1 });
                if taken.1 <= 20 { Ok(()) } else { Err(refusal(s(window))) }
            })]
        };
        let service = Service::start(Mode::Partitioned, 1, handlers).await;
        service.schedule(&dealt(200, 1)).await;
        sleep(s(15 * window)).await;
        until_empty(&service.replicas[0].0).await;
        let is_alarm =
            |signal: &Signal| matches!(signal, Signal::CircuitOpened { .. } | Signal::TargetAway { .. });
        assert_eq!(service.signals(is_alarm), 0, "{window}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_a_group_member_leaves_the_backlog_unwritten() {
    let ledger = Ledger::default();
    // Calls that are in flight when the circuit opens fail too.
    let members = || [down(&ledger, 0..45, status_500).concurrency(4), Ledger::default().keeper("books")];
    let service = Service::start(Mode::Partitioned, 1, || members().map(|it| it.group("all")).into()).await;
    service.schedule(&dealt(1_000, 2)).await;
    sleep(s(40)).await;
    let counts = service.replicas[0].0.admin().counts().await.unwrap();
    // Only a key that was called is written: its record, and the two behind that.
    let failed = ledger.steps(Step::Failed).len() as u64;
    assert!(failed <= 20 + 10 * 40, "at most ten new records per second are probes: {failed}");
    assert!(counts.of(Status::Delayed) + counts.of(Status::Held) <= 3 * failed, "{counts:?}");
    service.assert_unharmed(&ledger, 2_000).await;
    ledger.assert_in_order();
}

/// Sends the keys that `dealt` makes to a destination of their own, which is down at first.
pub(super) struct Notifier {
    pub(super) ledger: Ledger,
    pub(super) up_at: Instant,
}

impl keylane::Handler for Notifier {
    type Event = Placed;

    async fn handle(&self, event: Placed, delivery: &keylane::Delivery) -> Result<(), HandlerError> {
        let is_affected = event.key.starts_with("key");
        delivery.sends_to(if is_affected { "clicks" } else { "orders" })?;
        if is_affected && Instant::now() < self.up_at {
            return Err(status_500());
        }
        self.ledger.push(Step::Done, &event, delivery);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn the_circuit_of_one_destination_raises_the_alarm_until_it_recovers() {
    let (ledger, up_at) = (Ledger::default(), Instant::now() + s(20));
    let handlers = || vec![Registration::typed("notifier", Notifier { ledger: ledger.clone(), up_at })];
    let service = Service::start(Mode::Partitioned, 1, handlers).await;
    let opened_and_closed = || {
        let opened =
            |signal: &Signal| matches!(signal, Signal::CircuitOpened { error, .. } if error == "status 500");
        (service.signals(opened), service.signals(|signal| matches!(signal, Signal::CircuitClosed { .. })))
    };
    service.schedule(&dealt(20, 1)).await;
    service.trickle(5, s(1)).await;
    assert_eq!((opened_and_closed(), ledger.steps(Step::Done).len()), ((1, 0), 5));
    service.assert_unharmed(&ledger, 25).await;
    assert_eq!(opened_and_closed(), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn run_until_idle_takes_a_lone_record_to_its_fallback() {
    let (stage, ledger) = (Paused::new(), Ledger::default());
    let handler = refuses_the_dealt(&ledger).circuit_breaker(CircuitBreaker::default());
    let outbox = stage.outbox([handler.retry(RetryPolicy::default()).dead_letter_table()]).await;
    stage.schedule(&outbox, &dealt(1, 1)).await;
    run_until_idle(&outbox).await.unwrap();
    assert_eq!(ledger.steps(Step::Failed).len(), 4);
    assert_eq!(stage.signals.count(|signal| matches!(signal, Signal::FallbackTaken { .. })), 1);
}

#[tokio::test]
async fn the_breaker_of_the_builder_survives_later_settings() {
    let builder = Paused::new().builder().circuit_breaker(CircuitBreaker::default());
    let outbox = builder.config(Config::default()).build().await.unwrap();
    assert_eq!(outbox.config().delivery.circuit_breaker, Some(CircuitBreaker::default()));
}
