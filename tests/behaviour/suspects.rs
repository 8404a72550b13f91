//! Records that were in flight during crashes that they did not cause.

use keylane::{Config, Signal, memory::Fault};
use tokio::time::{Instant, sleep};

use crate::{
    leases::{Paused, s},
    ledger::{Ledger, Step, dealt, typed},
};

#[tokio::test(start_paused = true)]
async fn innocent_suspects_do_not_run_one_at_a_time() {
    let (mut stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
    stage.config.cluster.early_takeover = false;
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
    for kills in 1..=3 {
        let (_, running) = stage.run([slow()]).await;
        ledger.until(Step::Began, None, 200 * kills).await;
        drop(running);
    }
    let (_, _running) = stage.run([slow()]).await;
    ledger.until(Step::Began, None, 601).await;
    let began = Instant::now();
    ledger.until_done(200).await;
    assert!(began.elapsed() < s(10), "{:?}", began.elapsed());
    assert!(stage.signals.count(|signal| matches!(signal, Signal::CrashesSuspected { .. })) > 0);
}
