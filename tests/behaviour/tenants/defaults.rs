//! With the default concurrency and memory, a backlog fills memory without a lane that waits for a call.

use std::time::Duration;

use keylane::{Config, Registration};
use tokio::time::{Instant, sleep};

use super::service::{MAIL, Mailer, Service, backlog};
use crate::ledger::{Step, placed};

/// The calls of the tenants below take this long.
const CALL: Duration = Duration::from_secs(1);
const BACKLOG: u32 = 16_000;

type Handlers = fn(&Mailer) -> Vec<Registration>;

/// Each way to fill memory, with the events per key and the bytes of each payload.
const CASES: [(&str, Handlers, u32, usize); 7] = [
    ("mixed batches", |mailer| vec![Registration::mixed_batch("mail", 100, mailer.clone())], 1, 0),
    (
        "the Kafka sink's",
        |mailer| vec![Registration::mixed_batch("mail", 500, mailer.clone()).concurrency(32)],
        1,
        0,
    ),
    (
        "mixed batches of long keys",
        |mailer| vec![Registration::mixed_batch("mail", 100, mailer.clone())],
        32,
        0,
    ),
    ("batches of one key", |mailer| vec![Registration::batch("mail", 32, mailer.clone())], 32, 0),
    ("runs", |mailer| vec![mailer.of("mail", MAIL)], 32, 0),
    ("queues behind runs", |mailer| vec![mailer.of("mail", MAIL)], 100, 0),
    ("large payloads", |mailer| vec![mailer.of("mail", MAIL)], 1, 4 << 10),
];

async fn importing(handlers: Handlers, each: u32, padding: usize, tenants: &[&str]) -> Service {
    let mut config = Config::default();
    config.delivery = config.delivery.tenant_separator("/");
    if padding > 0 {
        // As with payloads of 512 kB.
        config.delivery.max_in_flight_bytes = 128 * padding;
    }
    let mut service = Service { padding, ..Service::new(config, handlers).await };
    for tenant in tenants {
        let records = if padding > 0 { 1_200 } else { BACKLOG };
        let mut events = backlog(tenant, records / each, each);
        events.sort_by(|one, other| one.key.cmp(&other.key));
        service.schedule(MAIL, &events).await;
    }
    service.padding = 0;
    service
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_quiet_event_waits_for_at_most_three_calls() {
    let mut waits = Vec::new();
    for (case, handlers, each, padding) in CASES {
        let service = importing(handlers, each, padding, &["steady-1/"]).await;
        // As in a deploy, the first event is older than the worker.
        let mut scheduled = vec![Instant::now()];
        service.schedule(MAIL, &[placed("steady-quiet-0/", 1)]).await;
        let _running = service.start().await;
        for tenant in 1..10 {
            scheduled.push(Instant::now());
            service.schedule(MAIL, &[placed(&format!("steady-quiet-{tenant}/"), 1)]).await;
            sleep(CALL * 3 / 10).await;
        }
        sleep(CALL * 3).await;
        let calls = service.mailer.0.steps(Step::Began);
        let wait = |(tenant, at): (usize, &Instant)| {
            let key = format!("steady-quiet-{tenant}/");
            calls.iter().find(|call| call.event.key == key).map_or(Duration::MAX, |call| call.at - *at)
        };
        waits.push((case, scheduled.iter().enumerate().map(wait).max().unwrap()));
        service.mailer.0.assert_in_order();
    }
    assert!(waits.iter().all(|(_, wait)| *wait <= CALL * 3), "{waits:?}");
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_second_backlog_gets_two_fifths_of_the_calls() {
    let mut shares = Vec::new();
    for (case, handlers, each, padding) in CASES {
        let tenants = ["steady-1/", "steady-2/"];
        let service = importing(handlers, each, padding, &tenants).await;
        let _running = service.start().await;
        // A run that has begun keeps its records, and makes one call after another.
        let (settles, lasts) = if case.contains("runs") { (35, 30) } else { (1, 4) };
        sleep(CALL * settles).await;
        let before = tenants.map(|tenant| service.mailer.calls_of(tenant));
        sleep(CALL * lasts).await;
        let [first, second] = [0, 1].map(|at| service.mailer.calls_of(tenants[at]) - before[at]);
        shares.push((case, first, second));
        service.mailer.0.assert_in_order();
    }
    // Both get the same memory, but long queues give the first fewer keys for it.
    let is_fair = |(_, first, second): &(_, usize, usize)| second * 3 >= first * 2 && first * 3 >= *second;
    assert!(shares.iter().all(is_fair), "{shares:?}");
}
