//! Handlers that make no choice share one order per key: with default settings, on the paused clock.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use keylane::{
    Config, Mode, Observer, OutboxBuilder, OutboxEvent, RecordTypes, Registration, ScheduleOptions, Signal,
    admin::Reason, handler::Rate, memory::Memory,
};
use keylane_testkit::log::Log;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::shop::{Joined, Packed, Placed, Refunded, Shop, builder, place_and_pack, schedule, start};
use crate::guarantees::leases::s;

#[tokio::test(start_paused = true)]
async fn an_order_is_shipped_only_after_its_charge() {
    type Handlers = fn(&Shop) -> Vec<Registration>;
    let cases: [Handlers; 4] = [
        Shop::charge_and_ship,
        |shop| vec![shop.on::<Placed>("charge"), shop.on_types("ship", &["order.packed"])],
        |shop| vec![shop.on_types("charge", &["order.placed"]), shop.on_types("ship", &["*.packed"])],
        |shop| vec![shop.on::<Placed>("charge"), shop.on::<Packed>("ship"), shop.on::<Joined>("welcome")],
    ];
    for handlers in cases {
        let shop = Shop::default();
        let (outbox, _running) = start(builder(handlers(&shop))).await;
        place_and_pack(&outbox, 0..100).await;
        sleep(s(5)).await;
        assert_eq!(shop.handlers_of("order-0"), [""; 0], "its charge was refused");
        (1..100).for_each(|id| assert_eq!(shop.handlers_of(&format!("order-{id}")), ["charge", "ship"]));
    }
}

#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "parcel.packed", key = "{order}")]
struct Parcel {
    order: String,
}

#[derive(Serialize, Deserialize, OutboxEvent)]
#[outbox(record_type = "payment", key = "cart-{id}")]
enum Payment {
    #[outbox(key = "order-{id}")]
    Asked { id: u32 },
}

#[tokio::test(start_paused = true)]
async fn neither_types_nor_templates_decide_who_shares_an_order() {
    type Handlers = fn(&Shop) -> Vec<Registration>;
    let cases: [(Handlers, &[&str]); 6] = [
        (
            |shop| vec![shop.on_types("charge", &["order.*"]), shop.on::<Packed>("ship")],
            &["charge", "charge"],
        ),
        (
            |shop| {
                let ship = shop.on_types("ship", &["order.packed"]);
                vec![shop.on::<Placed>("charge"), shop.on::<Placed>("mail"), ship]
            },
            &["charge", "mail"],
        ),
        (|shop| vec![shop.on::<Placed>("charge"), shop.on::<Parcel>("ship")], &["charge"]),
        (|shop| vec![shop.on::<Payment>("charge"), shop.on::<Packed>("ship")], &["charge"]),
        (|shop| vec![shop.on::<Placed>("charge"), shop.on::<Joined>("ship")], &["charge"]),
        (|shop| vec![shop.on::<Placed>("charge"), shop.on::<Placed>("ship")], &["charge"]),
    ];
    for (number, (handlers, before)) in cases.into_iter().enumerate() {
        let shop = Shop::default();
        let (outbox, _running) = start(builder(handlers(&shop))).await;
        match number {
            2 => {
                schedule(&outbox, [Placed { id: 42 }]).await;
                schedule(&outbox, [Parcel { order: "order-42".to_owned() }]).await;
            }
            3 => {
                schedule(&outbox, [Payment::Asked { id: 42 }]).await;
                schedule(&outbox, [Packed { id: 42 }]).await;
            }
            4 => {
                schedule(&outbox, [Placed { id: 42 }]).await;
                let options = ScheduleOptions::default().key("order-42");
                let joined = Joined { id: 7 };
                outbox
                    .transaction(async |tx| outbox.schedule_with(tx, &joined, options).await)
                    .await
                    .unwrap();
            }
            5 => schedule(&outbox, [Placed { id: 42 }]).await,
            _ => place_and_pack(&outbox, 42..43).await,
        }
        sleep(s(5)).await;
        assert_eq!(shop.handlers_of("order-42"), [before, &["ship"]].concat(), "case {number}");
    }
}

struct Fetched(Arc<AtomicUsize>);

impl Observer for Fetched {
    fn on(&self, signal: &Signal) {
        if let Signal::Fetched { records, .. } = signal {
            self.0.fetch_add(*records, Relaxed);
        }
    }
}

/// Its records stay in the table, like those of an independent handler.
#[tokio::test(start_paused = true)]
async fn the_paused_backlog_of_the_only_member_is_not_fetched() {
    let (shop, fetched) = (Shop::default(), Arc::<AtomicUsize>::default());
    let handlers = vec![shop.on::<Placed>("mail"), shop.on::<Packed>("ship").independent()];
    let (outbox, _running) = start(builder(handlers).observer(Fetched(Arc::clone(&fetched)))).await;
    outbox.admin().pause_handler("mail").await.unwrap();
    sleep(s(10)).await;
    place_and_pack(&outbox, 1..101).await;
    sleep(s(10)).await;
    assert_eq!((shop.calls_of("ship"), fetched.load(Relaxed)), (100, 100));
}

#[tokio::test(start_paused = true)]
async fn a_choice_or_claimed_mode_keeps_handlers_independent() {
    type Build = fn(&Shop) -> OutboxBuilder<Memory>;
    let cases: [Build; 7] = [
        |shop| builder(vec![shop.on::<Placed>("charge"), shop.on_types("ship", &["*"])]),
        |shop| {
            let every = Registration::generic("ship", RecordTypes::all(), shop.clone());
            builder(vec![shop.on::<Placed>("charge"), every])
        },
        |shop| builder(shop.charge_and_ship()).independent_handlers(),
        |shop| {
            builder(vec![
                shop.on::<Placed>("charge"),
                shop.on_types("ship", &["order.packed"]).sink(Vec::new()),
            ])
        },
        |shop| builder(vec![shop.on::<Placed>("charge"), shop.on::<Packed>("ship").independent()]),
        |shop| builder(vec![shop.on::<Placed>("charge"), shop.on::<Packed>("ship").group("depot")]),
        |shop| builder(shop.charge_and_ship()).config(Config::default().mode(Mode::Claimed)),
    ];
    for build in cases {
        let shop = Shop::default();
        let (outbox, _running) = start(build(&shop)).await;
        place_and_pack(&outbox, 0..1).await;
        sleep(s(5)).await;
        assert_eq!(shop.handlers_of("order-0").last().map(String::as_str), Some("ship"));
    }
}

#[tokio::test(start_paused = true)]
async fn the_log_and_the_overview_name_the_handlers_that_share_an_order() {
    let ((log, _guard), shop) = (Log::begin(), Shop::default());
    let others = [
        Registration::generic("audit", RecordTypes::all(), shop.clone()),
        shop.on::<Joined>("welcome"),
        shop.on::<Joined>("crm").independent(),
        shop.on::<Refunded>("refund").group("money"),
        shop.on::<Refunded>("ledger").group("money"),
    ];
    let (outbox, _running) = start(builder(shop.charge_and_ship()).handlers(others)).await;
    let lines = log.lines_with("share one order");
    assert!(lines.len() == 2 && lines.iter().all(|line| line.contains("INFO")), "{lines:?}");
    assert_eq!(log.lines_with(r#"group="(default)" handlers="charge, ship, welcome""#).len(), 1);
    assert_eq!(log.lines_with(r#"group="money" handlers="ledger, refund""#).len(), 1);
    let handlers = outbox.admin().overview().await.unwrap().handlers;
    let groups = Vec::from_iter(handlers.iter().filter_map(|of| Some((&*of.id, of.group.as_deref()?))));
    let expected = [
        ("charge", "(default)"),
        ("ledger", "money"),
        ("refund", "money"),
        ("ship", "(default)"),
        ("welcome", "(default)"),
    ];
    assert_eq!(groups, expected);
}

#[tokio::test(start_paused = true)]
async fn a_paused_member_blocks_only_the_keys_that_have_its_records() {
    // More mails than fit into memory.
    for mails in [3, 6_000] {
        let shop = Shop::default();
        let (outbox, _running) =
            start(builder(shop.charge_and_ship()).handler(shop.on::<Refunded>("mail"))).await;
        outbox.admin().pause_handler("mail").await.unwrap();
        sleep(s(10)).await;
        schedule(&outbox, (100..100 + mails).map(|id| Refunded { id })).await;
        place_and_pack(&outbox, 99..101).await;
        sleep(s(5)).await;
        assert_eq!(shop.handlers_of("order-99"), ["charge", "ship"]);
        assert_eq!((shop.handlers_of("order-100"), shop.calls_of("mail")), (vec![], 0));
        let handlers = outbox.admin().overview().await.unwrap().handlers;
        assert_eq!(Vec::from_iter(handlers.iter().filter(|of| of.paused).map(|of| &of.id)), ["mail"]);
        for found in outbox.admin().explain_key("order-100").await.unwrap() {
            assert_eq!(found.remedy.as_deref(), Some("keylane handlers resume mail"), "{found:?}");
            assert_eq!(found.reason == Reason::Paused, found.handler.is_some_and(|id| id == "mail"));
        }
        outbox.admin().resume_handler("mail").await.unwrap();
        sleep(s(15)).await;
        assert_eq!(shop.handlers_of("order-100"), ["mail", "charge", "ship"]);
        assert_eq!(shop.calls_of("mail"), mails as usize);
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn the_backlog_of_a_member_does_not_postpone_an_older_delayed_event_of_another_key() {
    for is_paused in [true, false] {
        let shop = Shop::default();
        let mail = shop.on::<Refunded>("mail").rate(Rate::per_second(1));
        let (outbox, _running) = start(builder(shop.charge_and_ship()).handler(mail)).await;
        outbox
            .transaction(async |tx| outbox.schedule_after(tx, &Packed { id: 1 }, s(60)).await)
            .await
            .unwrap();
        if is_paused {
            outbox.admin().pause_handler("mail").await.unwrap();
        }
        sleep(s(15)).await;
        schedule(&outbox, (100..5_100).map(|id| Refunded { id })).await;
        sleep(s(48)).await;
        assert_eq!(shop.handlers_of("order-1"), ["ship"], "paused: {is_paused}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_discarded_backlog_of_a_member_stays_discarded_and_frees_its_keys() {
    for resumes_at_once in [true, false] {
        let shop = Shop::default();
        let slow = shop.on::<Placed>("charge").concurrency(2);
        let (outbox, _running) = start(builder(vec![slow, shop.on::<Packed>("ship")])).await;
        // Some records are in memory when the pause begins, and others are fetched during it.
        place_and_pack(&outbox, 1..251).await;
        outbox.admin().pause_handler("charge").await.unwrap();
        sleep(s(10)).await;
        place_and_pack(&outbox, 251..501).await;
        sleep(s(5)).await;
        let charged = shop.calls_of("charge");
        assert_eq!(outbox.admin().discard_backlog("charge", drop).await.unwrap(), 500 - charged as u64);
        if resumes_at_once {
            outbox.admin().resume_handler("charge").await.unwrap();
        }
        sleep(s(10)).await;
        assert_eq!((shop.calls_of("charge"), shop.calls_of("ship")), (charged, 500));
    }
}
