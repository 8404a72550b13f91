//! Records that were in flight during crashes that they did not cause.

use keylane::{Config, Mode, memory::Fault};
use tokio::time::{Instant, sleep};

use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Step, dealt, typed},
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
