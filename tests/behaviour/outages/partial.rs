//! A target that serves only some of its calls is down, and its successes blame no record.

use std::{sync::Mutex, time::Duration};

use keylane::{Mode, Registration, RetryPolicy};
use tokio::time::{Instant, sleep};

use super::service::{MODES, Service, refuses_the_dealt, status_500};
use crate::{
    guarantees::leases::s,
    ledger::{Ledger, Step, dealt, placed},
};

/// Replicas, orders, and the milliseconds between two orders.
const TRAFFIC: [(usize, u32, u64); 5] =
    [(1, 600, 100), (1, 600, 0), (4, 600, 100), (1, 40, 3_000), (3, 40, 3_000)];

/// How many orders fail if `is_served` decides for as long as they come, and for at least a minute.
async fn failed(
    mode: Mode,
    (replicas, orders, interval): (usize, u32, u64),
    is_served: impl Fn(i64, &mut fastrand::Rng) -> bool + Copy + Send + Sync + 'static,
) -> u64 {
    let (ledger, interval) = (Ledger::default(), Duration::from_millis(interval));
    let up_at = Instant::now() + s(30) + s(60).max(interval * orders);
    let seeds = Mutex::new(fastrand::Rng::with_seed(1));
    let handlers = || -> Vec<Registration> {
        let dice = Mutex::new(seeds.lock().unwrap().fork());
        let handler = ledger.handler("mailer", move |_, delivery| {
            let works = Instant::now() >= up_at || is_served(delivery.id, &mut dice.lock().unwrap());
            if works { Ok(()) } else { Err(status_500()) }
        });
        vec![handler.retry(RetryPolicy::default().max_retries(3))]
    };
    let service = Service::start(mode, replicas, handlers).await;
    service.trickle(orders, interval).await;
    tokio::time::sleep_until(up_at + s(60)).await;
    let failed = service.failed().await;
    assert_eq!(ledger.steps(Step::Done).len() as u64 + failed, u64::from(orders));
    failed
}

#[tokio::test(start_paused = true)]
async fn a_target_that_serves_a_quarter_or_less_fails_no_record() {
    for (mode, percent) in [(Mode::Partitioned, 5), (Mode::Partitioned, 25), (Mode::Claimed, 25)] {
        for traffic in TRAFFIC {
            let failed = failed(mode, traffic, move |_, dice| dice.u8(..100) < percent).await;
            assert_eq!(failed, 0, "{mode:?}, {percent}%, {traffic:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_target_that_serves_half_fails_at_most_one_percent() {
    for traffic in TRAFFIC {
        let failed = failed(Mode::Partitioned, traffic, |_, dice| dice.bool()).await;
        assert!(failed <= u64::from(traffic.1 / 100), "{traffic:?}: {failed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_few_calls_that_return_early_do_not_hide_an_outage() {
    for traffic in TRAFFIC {
        assert_eq!(failed(Mode::Partitioned, traffic, |id, _| id % 20 == 0).await, 0, "{traffic:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn earlier_bad_records_do_not_delay_a_lone_one() {
    for mode in MODES {
        let ledger = Ledger::default();
        let service = Service::start(mode, 1, || vec![refuses_the_dealt(&ledger)]).await;
        service.schedule(&dealt(5, 1)).await;
        sleep(s(120)).await;
        service.schedule(&[placed("key-late", 1)]).await;
        service.trickle(16, s(1)).await;
        let calls = ledger.steps(Step::Failed).into_iter().filter(|call| call.event.key == "key-late");
        assert_eq!(Vec::from_iter(calls.map(|call| call.delivery.attempt)), [1, 2, 3, 4], "{mode:?}");
    }
}
