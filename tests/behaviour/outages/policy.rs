//! How a handler's own retry policy combines with the configured one and with the builder's breaker.

use keylane::{CircuitBreaker, HandlerError, Mode, RetryPolicy, admin::Status};
use keylane_testkit::log::Log;
use tokio::time::sleep;

use super::service::{Service, refuses_the_dealt};
use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Step, dealt},
};

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_policy_inherits_the_limit_unless_it_sets_one() {
    let read = |json| serde_json::from_str::<RetryPolicy>(json).unwrap();
    let mut assigned = RetryPolicy::never();
    assigned.max_unavailable = s(600);
    let cases = [
        (RetryPolicy::fixed(s(1)), 1),
        (read(r#"{"max_retries": 1}"#), 1),
        (RetryPolicy::fixed(s(1)).max_unavailable(s(24 * 3600)), 0),
        (read(r#"{"max_unavailable": "24h"}"#), 0),
        (assigned, 0),
    ];
    for (policy, failed) in cases {
        let (mut stage, ledger) = (Paused::new(), Ledger::default());
        stage.config.retry.max_unavailable = s(2);
        let (of_route, error) = (std::sync::Arc::new(policy.clone()), || HandlerError::unavailable(s(1)));
        let handler = ledger.handler("handler", move |_, _| Err(error())).retry(policy.clone());
        let route = ledger.handler("route", move |_, _| Err(error().with_policy(of_route.clone())));
        let (outbox, _running) = stage.run([handler, route.independent()]).await;
        stage.schedule(&outbox, &dealt(1, 1)).await;
        sleep(s(30)).await;
        assert_eq!(outbox.admin().counts().await.unwrap().of(Status::Failed), 2 * failed, "{policy:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_never_retries_is_called_once_despite_the_builders_breaker() {
    let ledger = Ledger::default();
    let handlers = || vec![refuses_the_dealt(&ledger).retry(RetryPolicy::never())];
    let service = Service::start(Mode::Partitioned, 1, handlers).await;
    service.schedule(&dealt(1, 1)).await;
    sleep(s(30)).await;
    assert_eq!((ledger.steps(Step::Began).len(), service.failed().await), (1, 1));
}

#[tokio::test]
async fn build_warns_of_a_handler_with_no_retries_and_a_breaker_of_its_own() {
    let (log, _guard) = Log::begin();
    let never = |id| Ledger::default().keeper(id).retry(RetryPolicy::never());
    let handlers = [never("both").circuit_breaker(CircuitBreaker::default()), never("once")];
    Paused::new()
        .builder()
        .circuit_breaker(CircuitBreaker::default())
        .handlers(handlers)
        .build()
        .await
        .unwrap();
    let lines = log.lines_with("has no retries");
    assert!(lines.len() == 1 && lines[0].contains("both"), "{lines:?}");
}

#[keylane::outbox_handler(
    id = "mailer",
    every,
    retry(never, max_unavailable = "1min", unavailable_alarm = "20s", undecodable = "fail")
)]
async fn unavailable(_: &keylane::Record) -> Result<(), HandlerError> {
    Err(HandlerError::unavailable(s(1)))
}

#[tokio::test(start_paused = true)]
async fn the_macro_sets_the_limit_and_the_alarm() {
    let service =
        Service::start(Mode::Partitioned, 1, || Vec::from_iter(keylane::handlers![unavailable])).await;
    service.schedule(&dealt(1, 1)).await;
    sleep(s(30)).await;
    let alarms = service.signals(|signal| matches!(signal, keylane::Signal::TargetAway { .. }));
    assert_eq!((alarms, service.failed().await), (1, 0));
    sleep(s(35)).await;
    assert_eq!(service.failed().await, 1);
}

#[tokio::test]
async fn build_logs_once_that_a_handler_without_retries_has_no_breaker() {
    let (log, _guard) = Log::begin();
    let never = |id| Ledger::default().keeper(id).retry(RetryPolicy::never());
    let handlers = [
        never("left-out"),
        never("opted-out").without_circuit_breaker(),
        never("opted-in").circuit_breaker(CircuitBreaker::default()),
        Ledger::default().keeper("inherits"),
    ];
    Paused::new()
        .builder()
        .circuit_breaker(CircuitBreaker::default())
        .handlers(handlers)
        .build()
        .await
        .unwrap();
    Paused::new().outbox([never("nothing-to-inherit")]).await;
    let lines = log.lines_with("has no circuit breaker");
    assert!(lines.len() == 1 && lines[0].contains("left-out"), "{lines:?}");
}

/// The consumer's side of the rule that it shares with the outbox.
#[test]
fn an_overdue_message_that_sent_nothing_keeps_its_requested_delay() {
    use keylane::rules::lifecycle::Step;
    let (policy, delay) = (RetryPolicy::default(), s(40));
    for (waited, expected) in [
        (s(0), (Step::Wait { delay, is_slow: false }, 0)),
        (policy.max_unavailable, (Step::Retry { delay }, 1)),
    ] {
        let attempts = keylane::inner::Breaker::new(None, s(30)).track(1, 1);
        attempts.resume(waited);
        attempts.begin();
        attempts.sends_nothing();
        assert_eq!(attempts.failed(&HandlerError::unavailable(delay), "down", &policy), expected);
    }
}
