//! Records that were in flight during crashes that they did not cause.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use keylane::{Config, Mode, Registration, Signal, admin::Reason, memory::Fault};
use tokio::time::{Instant, sleep};

use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Step, dealt, placed, typed},
};

#[tokio::test(start_paused = true)]
async fn innocent_suspects_do_not_run_one_at_a_time() {
    finish_soon_after(3, Mode::Partitioned).await;
}

#[tokio::test(start_paused = true)]
async fn innocent_suspects_are_not_claimed_one_at_a_time() {
    finish_soon_after(2, Mode::Claimed).await;
}

/// Each process is killed with 200 calls of two seconds in flight.
async fn finish_soon_after(kills: usize, mode: Mode) {
    let (mut stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
    (stage.config.mode, stage.config.cluster.early_takeover) = (mode, false);
    let slow = || {
        let ledger = ledger.clone();
        typed("slow", move |event, delivery| {
            let ledger = ledger.clone();
            async move {
                ledger.push(Step::Began, &event, &delivery);
                sleep(s(2)).await;
                ledger.push(Step::Done, &event, &delivery);
                Ok(())
            }
        })
    };
    stage.schedule(&stage.outbox([slow()]).await, &dealt(200, 1)).await;
    stage.pool.fail_next("leave", 1_000, Fault::NotApplied);
    for killed in 1..=kills {
        let running = stage.outbox([slow()]).await.start().await.unwrap();
        ledger.until(Step::Began, None, 200 * killed).await;
        drop(running);
    }
    let _running = stage.outbox([slow()]).await.start().await.unwrap();
    ledger.until(Step::Began, None, 200 * kills + 1).await;
    let began = Instant::now();
    ledger.until_done(200).await;
    assert!(
        (s(4)..s(10)).contains(&began.elapsed()),
        "neither all at once nor singly: {:?}",
        began.elapsed()
    );
}

/// A handler whose calls take this long.
fn taking(seconds: u64, ledger: &Ledger) -> Registration {
    let ledger = ledger.clone();
    typed("slow", move |event, delivery| {
        let ledger = ledger.clone();
        async move {
            ledger.push(Step::Began, &event, &delivery);
            sleep(s(if event.key == "other" { 0 } else { seconds })).await;
            ledger.push(Step::Done, &event, &delivery);
            Ok(())
        }
    })
}

fn failures(stage: &Paused) -> usize {
    stage.signals.count(|signal| matches!(signal, Signal::RecordFailed { .. }))
}

/// Each process dies 15 s after its start, during any call that it has begun.
#[tokio::test(start_paused = true)]
async fn a_crash_loop_fails_no_sound_record() {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        let (mut stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
        (stage.config.mode, stage.config.delivery.claim_lease) = (mode, s(10));
        let producer = stage.outbox([taking(20, &ledger)]).await;
        stage.schedule(&producer, &[placed("order-1", 1), placed("order-1", 2)]).await;
        for _ in 0..8 {
            let running = stage.outbox([taking(20, &ledger)]).await.start().await.unwrap();
            sleep(s(15)).await;
            drop(running);
            sleep(s(10)).await;
        }
        assert_eq!(failures(&stage), 0, "{mode:?}");

        let _running = producer.start().await.unwrap();
        stage.schedule(&producer, &[placed("other", 1)]).await;
        sleep(s(15)).await;
        assert_eq!((ledger.done_of("other"), ledger.done_of("order-1")), (vec![1], vec![]), "{mode:?}");
        if mode == Mode::Partitioned {
            let found = producer.admin().explain_key("order-1").await.unwrap();
            assert!(found[0].reason == Reason::Suspected && found[0].message.contains("55s"), "{found:?}");
        }
        ledger.until_done(3).await;
        assert_eq!(failures(&stage), 0, "{mode:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_that_ends_every_process_still_fails_after_five() {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        let mut stage = Paused { config: Config::default(), ..Paused::new() };
        stage.config.mode = mode;
        let is_called = Arc::new(AtomicBool::new(false));
        let harmful = || {
            let is_called = Arc::clone(&is_called);
            typed("harmful", move |_, _| {
                is_called.store(true, SeqCst);
                std::future::pending()
            })
        };
        stage.schedule(&stage.outbox([harmful()]).await, &[placed("order-1", 1)]).await;
        let mut crashes = 0;
        while failures(&stage) == 0 {
            let (began, _running) = (Instant::now(), stage.outbox([harmful()]).await.start().await.unwrap());
            while !is_called.load(SeqCst) && failures(&stage) == 0 {
                assert!(began.elapsed() < s(600), "{mode:?}: no call after {crashes} crashes");
                sleep(s(1)).await;
            }
            crashes += usize::from(is_called.swap(false, SeqCst));
        }
        assert_eq!(crashes, 5, "{mode:?}");
    }
}
