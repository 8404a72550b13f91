//! Who waits, and who gets which part of a handler's calls.

use std::time::Duration;

use keylane::{CircuitBreaker, Mode, Registration, ScheduleOptions, handler::Rate, memory::Memory};
use tokio::time::sleep;

use super::service::{CALL, MAIL, MEMORY, Mailer, Service, backlog, config};
use crate::{
    guarantees::leases::s,
    ledger::{Step, placed},
};

const PROMPTLY: Duration = Duration::from_millis(500);

type Handlers = fn(&Mailer) -> Vec<Registration>;

fn plain(mailer: &Mailer) -> Vec<Registration> {
    vec![mailer.of("mail", MAIL)]
}

fn beside_another(mailer: &Mailer) -> Vec<Registration> {
    vec![mailer.of("mail", MAIL), mailer.of("index", "index")]
}

fn in_a_group(mailer: &Mailer) -> Vec<Registration> {
    vec![mailer.of("mail", MAIL).group("all"), mailer.of("index", "index").group("all")]
}

fn assert_prompt(wait: Option<Duration>, case: &str) {
    assert!(wait.is_some_and(|wait| wait < PROMPTLY), "{case}: {wait:?}");
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn quiet_tenants_pass_a_backlog_of_a_handler_in_any_form() {
    let cases: [(&str, Handlers, &str, u32); 12] = [
        ("plain", plain, "big/", 3_000),
        ("slow calls", plain, "slow/", 3_000),
        ("few keys", plain, "big/", 20),
        ("slow calls on few keys", plain, "slow/", 20),
        ("beside another handler", beside_another, "slow/", 3_000),
        ("in a group", in_a_group, "slow/", 3_000),
        ("one call at a time", |mailer| vec![mailer.of("mail", MAIL).concurrency(1)], "big/", 3_000),
        ("a rate", |mailer| vec![mailer.of("mail", MAIL).rate(Rate::per_second(100))], "big/", 3_000),
        ("batches", |mailer| vec![Registration::batch("mail", 4, mailer.clone())], "slow/", 300),
        (
            "mixed batches",
            |mailer| vec![Registration::mixed_batch("mail", 4, mailer.clone()).concurrency(2)],
            "big/",
            3_000,
        ),
        (
            "transactions",
            |mailer| vec![Registration::transactional::<Memory, _>("mail", mailer.clone())],
            "slow/",
            3_000,
        ),
        ("a backlog without a tenant", plain, "big-", 3_000),
    ];
    for (case, handlers, tenant, keys) in cases {
        let service = Service::new(config(), handlers).await;
        service.schedule(MAIL, &backlog(tenant, keys, 3_000 / keys)).await;
        let _running = service.start().await;
        assert_prompt(service.wait_of_quiet_tenants(MAIL).await, case);
        assert!(service.mailer.calls_of(tenant) < 3_000 - MEMORY, "{case}: the backlog has lasted");
        service.mailer.0.assert_in_order();
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn quiet_tenants_pass_backlogs_of_large_payloads() {
    let mut config = config();
    config.delivery.max_in_flight_bytes = 256 << 10;
    let service = Service { padding: 2 << 10, ..Service::new(config, plain).await };
    for tenant in ["slow/", "big/", "large/"] {
        service.schedule(MAIL, &backlog(tenant, 1_000, 1)).await;
    }
    let _running = service.start().await;
    assert_prompt(service.wait_of_quiet_tenants(MAIL).await, "large payloads");
}

/// Ordinary fetches are sized by recent payloads, and must not take the backlog's for as small as those that have passed it.
#[tokio::test(start_paused = true)]
async fn small_payloads_pass_a_backlog_of_large_ones() {
    let mut config = config();
    config.delivery.max_in_flight_bytes = 2 << 20;
    let mut service = Service { padding: 20 << 10, ..Service::new(config, plain).await };
    service.schedule(MAIL, &backlog("slow/", 300, 1)).await;
    let _running = service.start().await;
    service.padding = 0;
    assert_prompt(service.wait_of_quiet_tenants(MAIL).await, "small payloads");
}

#[tokio::test(start_paused = true)]
async fn without_the_setting_records_are_called_by_id_with_all_calls() {
    let mut config = config();
    config.delivery.tenant_separator = None;
    let service = Service::new(config, plain).await;
    service.schedule(MAIL, &backlog("slow/", 3_000, 1)).await;
    let _running = service.start().await;
    assert_eq!(service.wait_of_quiet_tenants(MAIL).await, None);
    let calls = service.mailer.0.steps(Step::Began);
    assert_eq!(Vec::from_iter(calls.iter().map(|call| call.delivery.id)), Vec::from_iter(1..=8));
    assert!(calls.iter().all(|call| call.delivery.tenant.is_none()));
}

#[tokio::test(start_paused = true)]
async fn only_a_named_tenant_leaves_calls_free_and_only_from_a_concurrency_of_four() {
    for (concurrency, calls) in [(1, 1), (3, 3), (4, 3), (8, 6)] {
        let service =
            Service::new(config(), |mailer| vec![mailer.of("mail", MAIL).concurrency(concurrency)]).await;
        service.schedule(MAIL, &backlog("slow/", 50, 1)).await;
        let _running = service.start().await;
        assert_eq!(service.mailer.calls_of("slow/"), calls, "of {concurrency}");
    }
    let mixed: Handlers = |mailer| vec![Registration::mixed_batch("mail", 2, mailer.clone())];
    for (separator, handlers, records) in [(":", plain as Handlers, 8), ("/", mixed, 16)] {
        let config = config().delivery(config().delivery.tenant_separator(separator));
        let service = Service::new(config, handlers).await;
        service.schedule(MAIL, &backlog("slow/", 50, 1)).await;
        let _running = service.start().await;
        assert_eq!(service.mailer.calls_of("slow/"), records);
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn two_backlogs_share_the_time_of_their_handler() {
    // Two tenants get seven of the eight calls. One key gets one.
    for (keys, handlers, least) in
        [(2_000, plain as Handlers, 3), (10, plain, 3), (1, plain, 1), (2_000, beside_another, 2)]
    {
        let service = Service::new(config(), handlers).await;
        service.schedule(MAIL, &backlog("first/", 6_000, 1)).await;
        service.schedule(MAIL, &backlog("second/", keys, 2_000 / keys)).await;
        let _running = service.start().await;
        let before = ["first/", "second/"].map(|tenant| service.mailer.calls_of(tenant));
        sleep(CALL * 200).await;
        let [first, second] =
            [0, 1].map(|at| service.mailer.calls_of(["first/", "second/"][at]) - before[at]);
        assert!(first >= 180 * least && second >= 180 * least, "{keys} keys: {first} and {second}");
        service.mailer.0.assert_in_order();
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn slow_calls_earn_a_tenant_no_more_time() {
    let service = Service::new(config(), plain).await;
    service.schedule(MAIL, &backlog("slow/", 2_000, 1)).await;
    service.schedule(MAIL, &backlog("fast/", 4_000, 1)).await;
    let _running = service.start().await;
    sleep(s(11)).await;
    let before = service.mailer.calls_of("fast/");
    sleep(CALL * 200).await;
    let calls = service.mailer.calls_of("fast/") - before;
    assert!(calls >= 180 * 2, "{calls}");
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn another_handler_does_not_wait_for_thousands_of_tenants() {
    for (tenants, each) in [(3_000, 1), (100, 30)] {
        for group in [None, Some("all")] {
            let service = Service::new(config(), |mailer| {
                let handlers =
                    [mailer.of("mail", MAIL).rate(Rate::per_second(10)), mailer.of("index", "index")];
                handlers.map(|one| group.into_iter().fold(one, Registration::group)).into()
            })
            .await;
            service.schedule(MAIL, &backlog("big/", 1_000, 1)).await;
            let mails =
                Vec::from_iter((0..tenants).flat_map(|tenant| backlog(&format!("{tenant}/"), each, 1)));
            service.schedule(MAIL, &mails).await;
            let _running = service.start().await;
            sleep(s(3)).await;
            assert_prompt(service.wait_of_quiet_tenants("index").await, &format!("{tenants} in {group:?}"));
        }
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn under_steady_overload_by_new_tenants_the_oldest_records_are_still_delivered() {
    let service = Service::new(config(), plain).await;
    service
        .schedule(MAIL, &Vec::from_iter((0..1_500).map(|tenant| placed(&format!("old-{tenant}/"), 1))))
        .await;
    let _running = service.start().await;
    for step in 0..60 {
        // 600 a second, where the handler manages 400.
        let arrivals = Vec::from_iter((0..60).map(|tenant| placed(&format!("new-{step}-{tenant}/"), 1)));
        service.schedule(MAIL, &arrivals).await;
        sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(service.mailer.calls_of("old-"), 1_500);
}

#[tokio::test(start_paused = true)]
async fn handlers_that_share_one_call_take_turns() {
    let config = config().delivery(config().delivery.concurrency(1));
    let service = Service::new(config, beside_another).await;
    service.schedule(MAIL, &backlog("big/", 3_000, 1)).await;
    let _running = service.start().await;
    assert_prompt(service.wait_of_quiet_tenants("index").await, "the other handler");
}

/// The waiting lanes of the first handler could start at any time, as far as a rate is concerned.
#[tokio::test(start_paused = true)]
async fn a_handler_that_waits_for_calls_to_end_does_not_slow_the_rate_of_another() {
    for (mode, separator) in
        [(Mode::Partitioned, Some("/")), (Mode::Partitioned, None), (Mode::Claimed, None)]
    {
        let mut config = config().mode(mode);
        config.delivery.tenant_separator = separator.map(str::to_owned);
        let handlers: Handlers =
            |mailer| vec![mailer.of("mail", MAIL), mailer.of("index", "index").rate(Rate::per_second(10))];
        let service = Service::new(config, handlers).await;
        service.schedule(MAIL, &backlog("slow/", 20, 1)).await;
        service.schedule("index", &backlog("other/", 40, 1)).await;
        let _running = service.start().await;
        sleep(s(4)).await;
        assert_eq!(service.mailer.calls_of("other/"), 40, "{mode:?}, {separator:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn quiet_tenants_pass_again_after_a_pause() {
    let service = Service::new(config(), in_a_group).await;
    service.schedule(MAIL, &backlog("slow/", 3_000, 1)).await;
    let _running = service.start().await;
    service.outbox.admin().pause_handler("mail").await.unwrap();
    sleep(s(30)).await;
    assert_eq!(service.wait_of_quiet_tenants("index").await, None, "the whole group is paused");
    service.outbox.admin().resume_handler("mail").await.unwrap();
    sleep(s(3)).await;
    assert_eq!(service.mailer.calls_of("quiet-"), 30);
    assert_prompt(service.wait_of_quiet_tenants(MAIL).await, "after the pause");
    service.mailer.0.assert_in_order();
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn quiet_tenants_pass_a_backlog_that_keeps_failing() {
    for (handlers, has_breaker) in [(plain as Handlers, false), (plain, true), (in_a_group, true)] {
        let mut config = config();
        config.delivery.circuit_breaker = has_breaker.then(CircuitBreaker::default);
        let service = Service::new(config, handlers).await;
        service.schedule(MAIL, &backlog("broken/", 3_000, 1)).await;
        let _running = service.start().await;
        let wait = service.wait_of_quiet_tenants(MAIL).await;
        assert!(wait.is_some_and(|wait| wait < s(2)), "with a breaker: {has_breaker}, {wait:?}");
    }
}

/// Its id is below those of all pending records, where a sweep begins.
#[tokio::test(start_paused = true)]
async fn a_delayed_event_from_before_a_backlog_passes_it_and_so_do_the_later_events_of_its_key() {
    let service = Service::new(config(), plain).await;
    service.schedule_with(MAIL, &[placed("quiet/a", 1)], ScheduleOptions::default().after(s(3))).await;
    service.schedule(MAIL, &backlog("slow/", 3_000, 1)).await;
    let _running = service.start().await;
    sleep(s(3)).await;
    service.schedule(MAIL, &[placed("quiet/a", 2)]).await;
    sleep(s(3)).await;
    assert_eq!(service.mailer.0.done_of("quiet/a"), [1, 2]);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn older_delayed_events_pass_a_backlog_of_delayed_events() {
    let service = Service::new(config(), plain).await;
    service.schedule_with(MAIL, &backlog("quiet/", 8, 1), ScheduleOptions::default().after(s(5))).await;
    service.schedule_with(MAIL, &backlog("slow/", 5_000, 1), ScheduleOptions::default().after(s(1))).await;
    let _running = service.start().await;
    sleep(s(10)).await;
    assert_eq!(service.mailer.calls_of("quiet/"), 8);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn new_events_and_retries_pass_a_backlog_of_delayed_events() {
    let service = Service::new(config(), plain).await;
    service.schedule_with(MAIL, &backlog("slow/", 5_000, 1), ScheduleOptions::default().after(s(1))).await;
    let _running = service.start().await;
    sleep(s(3)).await;
    assert_prompt(service.wait_of_quiet_tenants(MAIL).await, "new events");
    service.schedule(MAIL, &backlog("broken/", 10, 1)).await;
    sleep(s(4)).await;
    assert!(service.mailer.calls_of("broken/") >= 20, "{} calls", service.mailer.calls_of("broken/"));
}
