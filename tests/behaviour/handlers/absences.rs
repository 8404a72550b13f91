//! How long keys wait for a handler or type that their owner lacks, and who is told: with default settings, on the paused clock.

use keylane::{
    Config, OutboxBuilder, RecordTypes, Registration,
    admin::Reason,
    memory::{Memory, MemoryPool},
};
use keylane_testkit::log::Log;
use tokio::time::sleep;

use super::{
    missing::{alarms, assert_calls, refund_place_and_pack, start_without, version, with_refunds},
    shop::{Joined, Refunded, Shop, schedule, start},
};
use crate::{
    guarantees::leases::s,
    ledger::{Ledger, Step, placed},
};

fn named(builder: OutboxBuilder<Memory>, name: &str) -> OutboxBuilder<Memory> {
    let mut config = Config::default();
    config.cluster.instance_name = Some(name.to_owned());
    builder.config(config)
}

#[tokio::test(start_paused = true)]
async fn an_absence_is_awaited_neither_at_the_first_record_nor_after_a_deploy() {
    let shop = Shop::default();
    let (pool, outbox, mut running) = start_without(&shop, shop.on::<Refunded>("refund")).await;
    sleep(s(60)).await;
    for deploy in 0..3 {
        let orders = deploy * 10 + 1..deploy * 10 + 11;
        refund_place_and_pack(&outbox, orders.clone()).await;
        sleep(s(12)).await;
        assert_calls(&shop, orders, &["charge", "ship"]);
        let (_, next) = start(version(&pool, shop.charge_and_ship())).await;
        std::mem::replace(&mut running, next).shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_or_a_publication_just_before_the_first_record_loses_no_order() {
    for has_run in [true, false] {
        let (shop, pool) = (Shop::default(), MemoryPool::new());
        let (_, old) = start(version(&pool, shop.charge_and_ship())).await;
        let producer = with_refunds(&pool, &shop).build().await.unwrap();
        let canary = if has_run { Some(producer.start().await.unwrap()) } else { None };
        sleep(s(120)).await;
        match canary {
            Some(canary) => drop(canary.shutdown().await),
            None => producer.publish_handlers().await.unwrap(),
        }
        sleep(s(10)).await;
        refund_place_and_pack(&producer, 1..11).await;
        sleep(s(17)).await;
        let _new = start(with_refunds(&pool, &shop)).await;
        sleep(s(60)).await;
        old.shutdown().await;
        sleep(s(15)).await;
        assert_calls(&shop, 1..11, &["refund", "charge", "ship"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_is_reported_outside_the_group_is_not_awaited() {
    let outside: [fn(Registration) -> Registration; 2] = [Registration::independent, |it| it.group("money")];
    for place in outside {
        let (shop, pool) = (Shop::default(), MemoryPool::new());
        let _old = start(version(&pool, shop.charge_and_ship())).await;
        let new = version(&pool, shop.charge_and_ship()).handler(place(shop.on::<Refunded>("refund")));
        let (outbox, _canary) = start(new).await;
        refund_place_and_pack(&outbox, 1..21).await;
        sleep(s(12)).await;
        assert_eq!(shop.calls_of("ship"), 20);
    }
}

#[tokio::test(start_paused = true)]
async fn a_canary_that_blocks_keys_is_named_after_a_minute() {
    let ((log, _guard), shop, pool) = (Log::begin(), Shop::default(), MemoryPool::new());
    let _old = start(version(&pool, shop.charge_and_ship())).await;
    let (outbox, _canary) = start(named(with_refunds(&pool, &shop), "shop-canary")).await;
    sleep(s(30)).await;
    refund_place_and_pack(&outbox, 1..31).await;
    for (seconds, lines) in [(50, 0), (40, 1), (100, 1)] {
        sleep(s(seconds)).await;
        let logged = log.lines_with("finish the rollout");
        assert!(
            logged.len() == lines && logged.iter().all(|line| line.contains("shop-canary")),
            "{logged:?}"
        );
    }
    let blocked =
        (1..31).map(|id| format!("order-{id}")).find(|key| shop.handlers_of(key).is_empty()).unwrap();
    let found = outbox.admin().explain_key(&blocked).await.unwrap().remove(0);
    assert_eq!((found.reason, alarms(&outbox).await), (Reason::Rollout, vec![]));
    assert!(found.message.contains("shop-canary") && found.message.contains("or stop"), "{}", found.message);
}

#[tokio::test(start_paused = true)]
async fn workers_that_share_no_handler_are_told_so() {
    let ((log, _guard), shop, pool) = (Log::begin(), Shop::default(), MemoryPool::new());
    let (_, replica) = start(version(&pool, shop.charge_and_ship())).await;
    let (web, _web) = start(named(with_refunds(&pool, &shop), "web-1")).await;
    replica.shutdown().await;
    assert_eq!(log.lines_with("shares no handler"), [""; 0]);
    let _mail = start(version(&pool, vec![shop.on::<Joined>("welcome")])).await;
    let logged = log.lines_with("shares no handler");
    assert!(logged.len() == 1 && logged[0].contains("web-1"), "{logged:?}");
    sleep(s(30)).await;
    schedule(&web, (1..31).map(|id| Refunded { id })).await;
    sleep(s(10)).await;
    let blocked =
        (1..31).map(|id| format!("order-{id}")).find(|key| shop.handlers_of(key).is_empty()).unwrap();
    let message = web.admin().explain_key(&blocked).await.unwrap().remove(0).message;
    assert!(message.contains("same handlers") && !message.contains("rollout"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn the_records_of_a_dropped_type_raise_an_alarm_and_keep_their_order() {
    let (shop, ledger, pool) = (Shop::default(), Ledger::default(), MemoryPool::new());
    let producer = version(&pool, vec![ledger.keeper("ship")]).build().await.unwrap();
    producer.publish_handlers().await.unwrap();
    let narrower = Registration::generic("ship", RecordTypes::types(["parcel.packed"]), shop.clone());
    let (outbox, running) = start(version(&pool, vec![narrower])).await;
    // Each is delayed by its age, so the newest is due first.
    for (number, seconds) in [(1, 50), (2, 400), (3, 100), (4, 5)] {
        schedule(&producer, [placed("order", number)]).await;
        sleep(s(seconds)).await;
        assert!(alarms(&outbox).await.contains(&"missing_handler"), "{number}");
    }
    running.shutdown().await;
    schedule(&producer, [placed("order", 5)]).await;
    let _returned = start(version(&pool, vec![ledger.keeper("ship")])).await;
    sleep(s(5)).await;
    assert_eq!((ledger.done_of("order"), ledger.steps(Step::Began).len()), (vec![1, 2, 3, 4, 5], 5));
}
