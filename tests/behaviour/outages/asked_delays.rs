//! The delay that an error asks for, with default settings, on the paused clock.

use keylane::{
    CircuitBreaker, ClassifiedError, Config, HandlerError, Mode, Registration, RetryPolicy, admin::Status,
};
use tokio::time::sleep;

use super::service::{MODES, down, status_500};
use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Step, dealt},
};

const HOUR: u64 = 3_600;

/// The seconds between the calls of one record during this time.
async fn pauses(config: Config, handler: impl FnOnce(&Ledger) -> Registration, seconds: u64) -> Vec<u64> {
    let (stage, ledger) = (Paused { config, ..Paused::new() }, Ledger::default());
    let outbox = stage.outbox([handler(&ledger)]).await;
    let _running = outbox.start().await.unwrap();
    stage.schedule(&outbox, &dealt(1, 1)).await;
    sleep(s(seconds)).await;
    assert_eq!(outbox.admin().counts().await.unwrap().of(Status::Failed), 0);
    ledger.steps(Step::Began).windows(2).map(|two| (two[1].at - two[0].at).as_secs()).collect()
}

fn always(error: fn() -> HandlerError) -> impl Fn(&Ledger) -> Registration {
    move |ledger| down(ledger, 0..u64::MAX, error)
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_delay_is_honoured_in_ordinary_and_slow_retries_and_behind_a_breaker() {
    let errors: [fn() -> HandlerError; 2] =
        [|| status_500().retry_after(s(300)), || status_500().uncounted(s(300))];
    for (error, mode) in errors.into_iter().flat_map(|error| MODES.map(|mode| (error, mode))) {
        let config = || Config::default().mode(mode);
        assert_eq!(pauses(config(), always(error), 1_300).await, [300; 4], "{mode:?}");
        let with_breaker = |ledger: &Ledger| always(error)(ledger).circuit_breaker(CircuitBreaker::default());
        assert_eq!(pauses(config(), with_breaker, 1_300).await, [300; 4], "{mode:?}, with a breaker");
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn an_hour_is_the_limit_unless_max_delay_is_set() {
    let (claimed, for_a_day) =
        (Config::default().mode(Mode::Claimed), || status_500().retry_after(s(24 * HOUR)));
    assert_eq!(pauses(claimed, always(for_a_day), HOUR + 30).await, [HOUR]);
    let configured: Config = toml::from_str("retry.max_delay = '1m'").unwrap();
    assert_eq!(pauses(configured, always(for_a_day), 150).await, [60; 2]);
    let own = |ledger: &Ledger| always(for_a_day)(ledger).retry(RetryPolicy::default().max_delay(s(60)));
    assert_eq!(pauses(Config::default(), own, 150).await, [60; 2]);
    let deferred = always(|| status_500().deferred(s(HOUR)));
    assert_eq!(pauses(Config::default(), deferred, 150).await, [60; 2]);
}

#[derive(Debug, thiserror::Error)]
enum ShipError {
    #[error("no address")]
    NoAddress,
    #[error("{0}")]
    Carrier(HandlerError),
}

impl ClassifiedError for ShipError {
    fn is_permanent(&self) -> bool {
        matches!(self, Self::NoAddress)
    }

    fn class(&self) -> Option<&'static str> {
        Some("shipping")
    }
}

#[tokio::test(start_paused = true)]
async fn a_classified_error_keeps_the_meaning_of_the_one_that_it_wraps() {
    let wrapping = |error| HandlerError::classified(ShipError::Carrier(error));
    assert!(wrapping(HandlerError::permanent("refused")).fault().permanent);
    assert!(wrapping(HandlerError::unavailable(s(1))).fault().unavailable);
    assert_eq!(wrapping(status_500().retry_after(s(9))).fault().retry_after, Some(s(9)));
    assert_eq!(wrapping(status_500()).fault().class, Some("shipping"));
    assert!(HandlerError::classified(ShipError::NoAddress).fault().permanent);

    let deferred = || HandlerError::classified(ShipError::Carrier(status_500().deferred(s(5))));
    let handler = |ledger: &Ledger| always(deferred)(ledger).dead_letter_table();
    assert_eq!(pauses(Config::default(), handler, 33).await, [5; 6]);
}

#[test]
fn policies_are_equal_only_if_they_behave_alike() {
    let default = RetryPolicy::default;
    let chosen = [
        default().max_retries(3),
        default().max_delay(default().max_delay),
        default().max_unavailable(default().max_unavailable),
        default().unavailable_alarm(default().unavailable_alarm),
        default().undecodable(default().undecodable),
    ];
    chosen.iter().for_each(|policy| assert_ne!(*policy, default()));
    for policy in chosen.into_iter().chain([default(), RetryPolicy::never(), RetryPolicy::schedule([s(300)])])
    {
        assert_eq!(toml::from_str(&toml::to_string(&policy).unwrap()), Ok(policy));
    }
}

/// Readers copy the first example of a page, and a number of retries would turn off the slow ones.
#[test]
fn the_first_examples_of_the_manual_keep_slow_retries() {
    for page in [include_str!("../../../docs/handlers.md"), include_str!("../../../docs/configuration.md")] {
        let example = page.split("```").nth(1).unwrap();
        assert!(!example.contains("max_retries") && !example.contains("max_delay"), "{example}");
    }
}
