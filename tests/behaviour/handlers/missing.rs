//! Records whose handler or type the build lacks: with default settings, on the paused clock.

use std::collections::BTreeSet;

use keylane::{
    Outbox, OutboxBuilder, RawEvent, RecordTypes, Registration, RetryPolicy, Running, ScheduleOptions,
    admin::{Filter, Reason, Status},
    memory::{Memory, MemoryPool},
};
use tokio::time::sleep;

use super::shop::{Joined, Packed, Placed, Refunded, Shop, place_and_pack, schedule, start};
use crate::guarantees::leases::s;

type Extra = fn(&Shop) -> Registration;

pub(super) fn version(pool: &MemoryPool, handlers: Vec<Registration>) -> OutboxBuilder<Memory> {
    Outbox::builder(pool.clone()).handlers(handlers)
}

pub(super) fn with_refunds(pool: &MemoryPool, shop: &Shop) -> OutboxBuilder<Memory> {
    version(pool, shop.charge_and_ship()).handler(shop.on::<Refunded>("refund"))
}

/// Starts the shop after another version has published this handler.
pub(super) async fn start_without(shop: &Shop, other: Registration) -> (MemoryPool, Outbox<Memory>, Running) {
    let pool = MemoryPool::new();
    version(&pool, vec![other]).build().await.unwrap().publish_handlers().await.unwrap();
    let (outbox, running) = start(version(&pool, shop.charge_and_ship())).await;
    (pool, outbox, running)
}

/// An event of the missing handler comes before the charge of each order.
pub(super) async fn refund_place_and_pack(outbox: &Outbox<Memory>, orders: std::ops::Range<u32>) {
    schedule(outbox, orders.clone().map(|id| Refunded { id })).await;
    place_and_pack(outbox, orders).await;
}

pub(super) fn assert_calls(shop: &Shop, orders: std::ops::Range<u32>, expected: &[&str]) {
    orders.for_each(|id| assert_eq!(shop.handlers_of(&format!("order-{id}")), expected, "order {id}"));
}

pub(super) async fn alarms(outbox: &Outbox<Memory>) -> Vec<&'static str> {
    outbox.admin().overview().await.unwrap().alarms.iter().map(|alarm| alarm.kind.as_str()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_removed_handler_of_a_members_type_never_blocks() {
    let cases: [Extra; 3] = [
        |shop| shop.on::<Placed>("removed"),
        |shop| shop.on_types("removed", &["order.*"]),
        |shop| Registration::generic("removed", RecordTypes::all(), shop.clone()),
    ];
    for (removed, is_paused) in cases.into_iter().flat_map(|case| [(case, false), (case, true)]) {
        let shop = Shop::default();
        let (_, outbox, _running) = start_without(&shop, removed(&shop)).await;
        if is_paused {
            assert!(outbox.admin().pause_handler("removed").await.unwrap());
            sleep(s(10)).await;
        }
        place_and_pack(&outbox, 1..51).await;
        sleep(s(5)).await;
        assert_calls(&shop, 1..51, &["charge", "ship"]);
        let overview = outbox.admin().overview().await.unwrap();
        let paused = BTreeSet::from_iter(overview.handlers.iter().filter(|of| of.paused).map(|of| &*of.id));
        assert_eq!(paused, BTreeSet::from_iter(is_paused.then_some("removed")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_handler_blocks_only_itself_and_gets_its_records_in_order_when_it_returns() {
    for is_named in [false, true] {
        let (shop, pool) = (Shop::default(), MemoryPool::new());
        let grouped =
            |build: OutboxBuilder<Memory>| if is_named { build.group_handlers("all") } else { build };
        with_refunds(&pool, &shop).build().await.unwrap().publish_handlers().await.unwrap();
        let (outbox, running) = start(grouped(version(&pool, shop.charge_and_ship()))).await;
        refund_place_and_pack(&outbox, 1..101).await;
        sleep(s(28)).await;
        assert_calls(&shop, 1..101, &[]);
        sleep(s(8)).await;
        assert_calls(&shop, 1..101, &["charge", "ship"]);
        assert_eq!(alarms(&outbox).await, ["missing_handler"]);
        refund_place_and_pack(&outbox, 51..151).await;
        sleep(s(3)).await;
        assert_calls(&shop, 51..101, &["charge", "ship", "charge", "ship"]);
        assert_calls(&shop, 101..151, &["charge", "ship"]);
        running.shutdown().await;
        let (outbox, _running) = start(grouped(with_refunds(&pool, &shop))).await;
        sleep(s(5)).await;
        assert_eq!((shop.calls_of("refund"), alarms(&outbox).await), (200, vec![]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_handler_does_not_free_a_key_that_a_member_blocks() {
    let shop = Shop::default();
    let (pool, outbox, running) = start_without(&shop, shop.on::<Refunded>("refund")).await;
    schedule(&outbox, [Refunded { id: 0 }]).await;
    schedule(&outbox, [Placed { id: 0 }]).await;
    sleep(s(40)).await;
    assert_eq!(outbox.admin().counts().await.unwrap().of(Status::Failed), 1, "the charge was refused");
    running.shutdown().await;
    // Each finds the older stop of the missing handler beside that of the charge.
    for next in [version(&pool, shop.charge_and_ship()), with_refunds(&pool, &shop)] {
        let (outbox, running) = start(next).await;
        schedule(&outbox, [Packed { id: 0 }]).await;
        sleep(s(60)).await;
        schedule(&outbox, [Packed { id: 0 }]).await;
        sleep(s(5)).await;
        assert_eq!(shop.calls_of("ship"), 0);
        running.shutdown().await;
    }
}

/// For each order, an event for `refund` and then one for `charge`, both due in a second.
async fn refund_and_place_later(outbox: &Outbox<Memory>, orders: impl Iterator<Item = u32>) {
    for id in orders {
        let both = outbox.transaction(async |tx| {
            outbox.schedule_after(tx, &Refunded { id }, s(1)).await?;
            outbox.schedule_after(tx, &Placed { id }, s(1)).await
        });
        both.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_delayed_record_that_has_waited_apart_overtakes_no_older_one() {
    for is_paused in [true, false] {
        let (shop, pool) = (Shop::default(), MemoryPool::new());
        with_refunds(&pool, &shop).build().await.unwrap().publish_handlers().await.unwrap();
        let charge = || version(&pool, vec![shop.on::<Placed>("charge")]).group_handlers("all");
        let (outbox, running) = start(charge()).await;
        schedule(&outbox, [Refunded { id: 2 }]).await;
        sleep(s(40)).await;
        if is_paused {
            outbox.admin().pause_handler("charge").await.unwrap();
            sleep(s(10)).await;
        }
        refund_and_place_later(&outbox, [1; 20].into_iter()).await;
        sleep(s(8)).await;
        running.shutdown().await;
        let held = outbox.admin().counts().await.unwrap().of(Status::Held) as usize;
        let charged = shop.calls_of("charge");
        let _next = start(charge().handler(shop.on::<Refunded>("refund"))).await;
        sleep(s(5)).await;
        outbox.admin().resume_handler("charge").await.unwrap();
        sleep(s(60)).await;
        let (calls, mut open) = (shop.handlers_of("order-1"), 1);
        for call in &calls {
            open += if call == "charge" { 1 } else { -1 };
            assert!(open >= 0, "a refund has overtaken a charge: {calls:?}");
        }
        assert_eq!((calls.len(), open), (40, 1));
        assert!(held <= charged + 2, "{held} records were held, but only {charged} charged");
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn the_delayed_records_of_a_missing_handler_delay_no_member() {
    let shop = Shop::default();
    let (_, outbox, _running) = start_without(&shop, shop.on::<Refunded>("refund")).await;
    schedule(&outbox, [Refunded { id: 1 }]).await;
    sleep(s(40)).await;
    // The charge of order 0 is refused, and order 1 has more due records than a fetch reads.
    refund_and_place_later(&outbox, [0; 300].into_iter().chain([1; 300]).chain(2..50)).await;
    sleep(s(15)).await;
    assert_calls(&shop, 2..50, &["charge"]);
    sleep(s(300)).await;
    assert_eq!(shop.handlers_of("order-1").len(), 300);
    let counts = outbox.admin().counts().await.unwrap();
    assert_eq!([Status::Delayed, Status::Pending, Status::Failed].map(|it| counts.of(it)), [0, 0, 1]);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn the_due_records_of_a_missing_handler_leave_memory_to_other_groups() {
    let (shop, pool) = (Shop::default(), MemoryPool::new());
    with_refunds(&pool, &shop).build().await.unwrap().publish_handlers().await.unwrap();
    let welcome = shop.on::<Joined>("welcome").independent();
    let (outbox, _running) = start(version(&pool, shop.charge_and_ship()).handler(welcome)).await;
    schedule(&outbox, [Refunded { id: 1 }]).await;
    sleep(s(40)).await;
    outbox.admin().pause_handler("charge").await.unwrap();
    sleep(s(6)).await;
    let later = || ScheduleOptions::new().after(s(1));
    let all = outbox.transaction(async |tx| {
        outbox.schedule_all_with(tx, &Vec::from_iter((2..3_000).map(|id| Placed { id })), later()).await?;
        outbox.schedule_all_with(tx, &Vec::from_iter((2..3_000).map(|id| Refunded { id })), later()).await
    });
    all.await.unwrap();
    sleep(s(6)).await;
    for id in 1..=5 {
        schedule(&outbox, [Joined { id }]).await;
        sleep(s(1) / 100).await;
        assert_eq!(shop.calls_of("welcome"), id as usize, "it has waited for the lookahead");
        sleep(s(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_failed_record_of_a_removed_handler_blocks_no_member() {
    let (shop, pool) = (Shop::default(), MemoryPool::new());
    let (outbox, running) = start(version(&pool, shop.charge_and_ship())).await;
    place_and_pack(&outbox, 0..1).await;
    sleep(s(5)).await;
    running.shutdown().await;
    let _next = start(version(&pool, vec![shop.on::<Packed>("ship")])).await;
    sleep(s(40)).await;
    assert_calls(&shop, 0..1, &["ship"]);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_member_is_not_overtaken_while_a_canary_has_it() {
    for is_first_member in [false, true] {
        let (shop, pool) = (Shop::default(), MemoryPool::new());
        let old = || match is_first_member {
            true => vec![shop.on::<Packed>("ship")],
            false => shop.charge_and_ship(),
        };
        let new = || version(&pool, old()).handler(shop.on::<Refunded>("refund"));
        let (_, old_running) = start(version(&pool, old())).await;
        let (outbox, canary) = start(new()).await;
        sleep(s(30)).await;
        schedule(&outbox, (1..101).map(|id| Refunded { id })).await;
        schedule(&outbox, (1..101).map(|id| Packed { id })).await;
        sleep(s(600)).await;
        assert!((20..80).contains(&shop.calls_of("ship")), "the canary has delivered its share");
        canary.shutdown().await;
        sleep(s(20)).await;
        let _restarted = start(new()).await;
        sleep(s(120)).await;
        old_running.shutdown().await;
        sleep(s(15)).await;
        assert_calls(&shop, 1..101, &["refund", "ship"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_rollout_after_a_rollback_keeps_the_order_of_new_events() {
    let shop = Shop::default();
    let (pool, outbox, old_running) = start_without(&shop, shop.on::<Refunded>("refund")).await;
    refund_place_and_pack(&outbox, 1..51).await;
    sleep(s(60)).await;
    let (outbox, _canary) = start(with_refunds(&pool, &shop)).await;
    refund_place_and_pack(&outbox, 51..151).await;
    sleep(s(120)).await;
    old_running.shutdown().await;
    sleep(s(15)).await;
    assert_calls(&shop, 1..51, &["charge", "ship", "refund"]);
    assert_calls(&shop, 51..151, &["refund", "charge", "ship"]);
}

#[tokio::test(start_paused = true)]
async fn a_canary_with_an_independent_handler_blocks_no_member() {
    let (shop, pool) = (Shop::default(), MemoryPool::new());
    let _old = start(version(&pool, shop.charge_and_ship())).await;
    let new = version(&pool, shop.charge_and_ship()).handler(shop.on::<Refunded>("mail").independent());
    let (outbox, _canary) = start(new).await;
    refund_place_and_pack(&outbox, 1..101).await;
    sleep(s(50)).await;
    assert_eq!(shop.calls_of("ship"), 100);
}

#[tokio::test(start_paused = true)]
async fn a_stop_of_all_workers_loses_no_order() {
    let shop = Shop::default();
    let (pool, outbox, running) = start_without(&shop, shop.on::<Refunded>("refund")).await;
    refund_place_and_pack(&outbox, 1..3).await;
    sleep(s(20)).await;
    running.shutdown().await;
    sleep(s(3_600)).await;
    let (_, running) = start(version(&pool, shop.charge_and_ship())).await;
    sleep(s(20)).await;
    running.shutdown().await;
    let _next = start(with_refunds(&pool, &shop)).await;
    sleep(s(10)).await;
    assert_calls(&shop, 1..3, &["refund", "charge", "ship"]);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn only_the_records_of_a_dropped_type_wait_apart() {
    let (shop, pool) = (Shop::default(), MemoryPool::new());
    let wider =
        || vec![shop.on_types("charge", &["order.placed", "order.refunded"]), shop.on::<Packed>("ship")];
    version(&pool, wider()).build().await.unwrap().publish_handlers().await.unwrap();
    let (outbox, running) = start(version(&pool, shop.charge_and_ship())).await;
    refund_place_and_pack(&outbox, 0..101).await;
    sleep(s(28)).await;
    assert_calls(&shop, 0..101, &[]);
    sleep(s(10)).await;
    assert_calls(&shop, 0..1, &[]);
    assert_calls(&shop, 1..101, &["charge", "ship"]);
    refund_place_and_pack(&outbox, 101..201).await;
    sleep(s(3)).await;
    assert_calls(&shop, 101..201, &["charge", "ship"]);
    sleep(s(3_600)).await;
    assert!(alarms(&outbox).await.contains(&"unroutable"));
    assert_eq!(outbox.admin().explain_key("order-1").await.unwrap()[0].reason, Reason::Unroutable);
    assert_eq!(outbox.admin().counts().await.unwrap().of(Status::Failed), 1);
    running.shutdown().await;
    let _next = start(version(&pool, wider())).await;
    sleep(s(20)).await;
    assert_calls(&shop, 1..201, &["charge", "ship", "charge"]);
}

#[tokio::test(start_paused = true)]
async fn explain_advises_no_retry_for_a_removed_handler() {
    let failing: Extra = |shop| shop.on::<Placed>("charge");
    let retrying: Extra =
        |shop| shop.on::<Placed>("charge").timeout(s(1) / 2).retry(RetryPolicy::fixed(s(60)));
    let cases =
        [(failing, 1, Reason::Failed), (failing, 2, Reason::BehindFailed), (retrying, 1, Reason::Retrying)];
    for (charge, record, reason) in cases {
        let (shop, pool) = (Shop::default(), MemoryPool::new());
        let (outbox, running) = start(version(&pool, vec![charge(&shop)])).await;
        schedule(&outbox, [Placed { id: 0 }, Placed { id: 0 }]).await;
        sleep(s(5)).await;
        running.shutdown().await;
        let remedy = async || {
            let found = outbox.admin().explain_record(record).await.unwrap().unwrap();
            assert_eq!(found.reason, reason);
            found.remedy.unwrap()
        };
        assert_eq!(remedy().await, "keylane failed retry 1", "without workers, the handler may well exist");
        let _without = start(version(&pool, vec![shop.on::<Packed>("ship")])).await;
        assert_eq!(remedy().await, "keylane doctor");
        for charge in [shop.on::<Refunded>("charge"), shop.on::<Placed>("bill").aliases(["charge"])] {
            let (_, with) = start(version(&pool, vec![charge])).await;
            assert_eq!(remedy().await, "keylane failed retry 1", "one worker with the id is enough");
            with.shutdown().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_undecodable_record_blocks_its_key_for_as_long_as_it_takes() {
    let shop = Shop::default();
    let (outbox, _running) = start(version(&MemoryPool::new(), shop.charge_and_ship())).await;
    let garbled = RawEvent::new("order.placed", "order-1", b"{}".to_vec());
    let options = ScheduleOptions::default();
    outbox.transaction(async |tx| outbox.schedule_raw(tx, garbled, options).await).await.unwrap();
    schedule(&outbox, [Packed { id: 1 }]).await;
    sleep(s(600)).await;
    assert_eq!(outbox.admin().stopped_lanes(&Filter::all(), 0, 10).await.unwrap()[0].held, 1);
    assert_calls(&shop, 1..2, &[]);
}

#[tokio::test(start_paused = true)]
async fn the_delayed_records_of_a_retired_handler_are_reported() {
    let shop = Shop::default();
    let (_, outbox, _running) = start_without(&shop, shop.on::<Refunded>("refund")).await;
    let later = async |tx: &mut _| outbox.schedule_after(tx, &Refunded { id: 1 }, s(86_400)).await;
    outbox.transaction(later).await.unwrap();
    assert!(outbox.admin().retire_handler("refund").await.unwrap());
    let unhandled = outbox.admin().overview().await.unwrap().unhandled;
    assert_eq!(Vec::from_iter(unhandled.iter().map(|found| &*found.handler)), ["refund"]);
}

/// The receipt's record is older, but the shipment waits behind the refund.
#[tokio::test(start_paused = true)]
async fn a_handler_that_returns_does_not_split_the_members_that_wait_for_another() {
    let (shop, pool) = (Shop::default(), MemoryPool::new());
    let with_receipts = |builder: OutboxBuilder<Memory>| builder.handler(shop.on::<Placed>("receipt"));
    with_receipts(with_refunds(&pool, &shop)).build().await.unwrap().publish_handlers().await.unwrap();
    let (outbox, running) = start(version(&pool, shop.charge_and_ship())).await;
    schedule(&outbox, [Placed { id: 1 }]).await;
    schedule(&outbox, [Refunded { id: 1 }]).await;
    schedule(&outbox, [Packed { id: 1 }]).await;
    sleep(s(5)).await;
    running.shutdown().await;
    let (outbox, _running) = start(with_receipts(version(&pool, shop.charge_and_ship()))).await;
    schedule(&outbox, [Placed { id: 1 }]).await;
    sleep(s(60)).await;
    let mut calls = shop.handlers_of("order-1");
    calls.retain(|handler| handler != "receipt");
    assert_eq!(calls, ["charge", "ship", "charge"]);
}
