//! What shared rates and accounts have in common: their rows in the table of rates.

use keylane::{Config, Mode, Registration, handler::Rate};
use tokio::time::{Instant, sleep};

use super::shared_rates::{Fleet, MODES, assert_within_period, calls_since};
use crate::{
    guarantees::leases::s,
    ledger::{Ledger, Step, dealt, placed, typed},
    stage::Stage,
    target::SqlTarget,
    user::{User, qualifier},
};

/// The account is what precedes the first `/` of the key.
fn sender(ledger: &Ledger, limit: Rate) -> Registration {
    let ledger = ledger.clone();
    typed("send", move |event, delivery| {
        let ledger = ledger.clone();
        async move {
            delivery.sends_at(event.key.split('/').next().unwrap(), limit).await?;
            ledger.push(Step::Done, &event, &delivery);
            Ok(())
        }
    })
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn deploys_do_not_starve_a_slow_shared_rate() {
    for (mode, replicas) in [(Mode::Partitioned, 1), (Mode::Partitioned, 3), (Mode::Claimed, 2)] {
        let ledger = Ledger::default();
        let handlers = || vec![ledger.keeper("charge").shared_rate("payments", Rate::per_minute(1))];
        let mut fleet = Fleet::start(Config::default().mode(mode), replicas, handlers).await;
        let began = Instant::now();
        fleet.schedule(&dealt(100, 1)).await;
        for _ in 0..10 {
            sleep(s(123) - s(2) * replicas as u32).await;
            for _ in 0..replicas {
                fleet.replicas.remove(0).1.shutdown().await;
                fleet.add(handlers()).await;
                sleep(s(2)).await;
            }
        }
        let calls = calls_since(&ledger, began);
        assert!(calls.len() >= 18, "{mode:?}, {replicas}: {}", calls.len());
        assert_within_period(1, s(60), &calls);
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn replicas_take_turns_under_a_slow_rate() {
    let ledgers = [(); 4].map(|()| Ledger::default());
    let mut fleet = Fleet::start(Config::default(), 0, Vec::new).await;
    for ledger in &ledgers {
        fleet.add(vec![sender(ledger, Rate::per_minute(1))]).await;
    }
    sleep(s(30)).await;
    fleet.schedule(&Vec::from_iter((0..100).map(|key| placed(&format!("acme/{key}"), 1)))).await;
    sleep(s(20 * 60)).await;
    let calls = ledgers.map(|ledger| ledger.steps(Step::Done).len());
    assert!(calls.iter().all(|calls| (4..=6).contains(calls)), "{calls:?}");
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_throttled_call_returns_its_shared_turn() {
    for mode in MODES {
        let ledger = Ledger::default();
        let handlers = || vec![sender(&ledger, Rate::per_second(1)).shared_rate("all", Rate::per_second(25))];
        let fleet = Fleet::start(Config::default().mode(mode), 1, handlers).await;
        fleet.schedule(&Vec::from_iter((0..600).map(|key| placed(&format!("big/{key}"), 1)))).await;
        fleet.schedule(&[placed("quiet/1", 1)]).await;
        sleep(s(1)).await;
        assert_eq!(ledger.done_of("quiet/1"), [1], "{mode:?}");
    }
}

pub(crate) async fn a_locked_row_stalls_other_accounts_once<T: User + SqlTarget>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let (outbox, running) = stage.run([sender(&ledger, Rate::per_second(10))]).await;
    stage.schedule(&outbox, &[placed("locked/1", 1)]).await;
    ledger.until_done(1).await;
    let mut frozen = T::begin(&stage.pool).await;
    let (tables, hash) = (qualifier(&stage.tables), xxhash_rust::xxh3::xxh3_128(b"locked"));
    let lock = format!("UPDATE {tables}rate SET reserved_until = 0 WHERE name = '#{hash:032x}'");
    T::execute(&mut frozen, lock).await.unwrap();
    // Without progress beside the lock, these waits would not end.
    for number in 2..5 {
        let others = (0..20).map(|account| placed(&format!("other-{account}/1"), number));
        stage
            .schedule(&outbox, &Vec::from_iter(others.chain([placed(&format!("locked/{number}"), 1)])))
            .await;
        ledger.until_done(1 + 20 * (number as usize - 1)).await;
        sleep(s(1) / 2).await;
    }
    let failed = |signal: &keylane::Signal| format!("{signal:?}").contains("reserve rate");
    assert_eq!((stage.signals.count(failed), ledger.all().len()), (1, 61));
    T::rollback(frozen).await;
    ledger.until_done(64).await;
    running.shutdown().await;
}

pub(crate) async fn idle_rows_are_purged<T: User + SqlTarget>(stage: &Stage<T>) {
    let (ledger, store, yearly) = (Ledger::default(), stage.store(), Rate::new(1_000, s(365 * 86_400)));
    for (name, days) in [("idle", 8), ("recent", 6)] {
        store.reserve_rate(name, Rate::per_second(1), 1).await.unwrap();
        let back = days * 86_400_000_000_i64;
        stage
            .execute(&format!(
                "UPDATE {{outbox}}rate SET reserved_until = reserved_until - {back} WHERE name = '{name}'"
            ))
            .await;
    }
    store.reserve_rate("yearly", yearly, 1).await.unwrap();
    let (outbox, running) = stage.run([sender(&ledger, Rate::per_second(10))]).await;
    stage.schedule(&outbox, &[placed("acme/1", 1)]).await;
    ledger.until_done(1).await;
    let began = Instant::now();
    while stage.execute("UPDATE {outbox}rate SET reserved_until = reserved_until + 1").await != 3 {
        assert!(began.elapsed() < s(60), "the idle row is still there, or others are gone");
        sleep(s(1) / 10).await;
    }
    assert_eq!(stage.execute("DELETE FROM {outbox}rate WHERE name = 'idle'").await, 0);
    running.shutdown().await;
}

/// Each chat has a limit, and so has the bot.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn each_limit_of_a_list_holds_and_the_tightest_is_used() {
    // The chats, the limit of each, that of the bot, and the calls that they allow in 10 s.
    let cases = [
        (40, Rate::per_second(1), Rate::per_second(20), 200),
        (5, Rate::per_second(1), Rate::per_second(20), 50),
        (3, Rate::per_second(10), Rate::per_second(20), 200),
        (1, Rate::per_second(1), Rate::per_second(1), 10),
        (1, Rate::per_second(10), Rate::per_minute(120), 24),
        (1, Rate::per_second(10), Rate::new(86_400 * 100, s(86_400)), 100),
    ];
    for (replicas, case) in [1, 3].into_iter().flat_map(|replicas| cases.map(|case| (replicas, case))) {
        let ((chats, of_chat, of_bot, allowed), ledger) = (case, Ledger::default());
        let handlers = || {
            let ledger = ledger.clone();
            vec![typed("send", move |event, delivery| {
                let ledger = ledger.clone();
                async move {
                    let chat = event.key.split('/').next().unwrap();
                    delivery.sends_at_all(&[(chat, of_chat), ("bot", of_bot)]).await?;
                    ledger.push(Step::Done, &event, &delivery);
                    Ok(())
                }
            })]
        };
        let fleet = Fleet::start(Config::default(), replicas, handlers).await;
        let texts = (0..300).map(|number| placed(&format!("{}/{number}", number % chats), 1));
        fleet.schedule(&Vec::from_iter(texts)).await;
        sleep(s(10)).await;
        let done = ledger.steps(Step::Done);
        let is_right = (allowed * 8 / 10..=allowed * 11 / 10 + chats).contains(&done.len());
        assert!(is_right, "{replicas}, {case:?}: {}", done.len());
        let first = Vec::from_iter(done.iter().filter(|it| it.event.key.starts_with("0/")).map(|it| it.at));
        let busiest =
            (0..first.len()).map(|at| first[at..].partition_point(|to| *to < first[at] + s(1))).max();
        let most = if of_chat == Rate::per_second(1) { 1 } else { 12 } + 1 + replicas;
        assert!(busiest <= Some(most), "{replicas}, {case:?}: {busiest:?}");
    }
}
