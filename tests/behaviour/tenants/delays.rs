//! Delayed events beside another tenant's.

use keylane::Config;
use tokio::time::sleep;

use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Placed, Step, placed, typed},
};

/// Every record in memory has a call, so the handler is never saturated.
#[tokio::test(start_paused = true)]
async fn a_delayed_event_passes_due_records_that_fill_memory_with_calls() {
    let (mut config, ledger) = (Config::default(), Ledger::default());
    config.delivery.tenant_separator = Some("/".to_owned());
    (config.delivery.max_in_flight, config.delivery.batch_size) = (64, 32);
    let (stage, calls) = (Paused { config, ..Paused::new() }, ledger.clone());
    let slow = typed("export", move |event: Placed, delivery| {
        calls.push(Step::Done, &event, &delivery);
        async move {
            sleep(s(if event.key.starts_with("import/") { 4 } else { 0 })).await;
            Ok(())
        }
    });
    let (outbox, running) = stage.run([slow]).await;
    let quiet = Vec::from_iter((0..8).map(|tenant| placed(&format!("tenant-{tenant}/1"), 1)));
    let scheduled = outbox.transaction(async |tx| {
        for event in &quiet {
            outbox.schedule_after(tx, event, s(3)).await?;
        }
        for number in 0..600 {
            outbox.schedule(tx, &placed(&format!("import/now-{number}"), 1)).await?;
            outbox.schedule_after(tx, &placed(&format!("import/later-{number}"), 1), s(2)).await?;
        }
        Ok::<_, keylane::ScheduleError>(())
    });
    scheduled.await.unwrap();
    sleep(s(3 + 6)).await;
    let waiting = Vec::from_iter(quiet.iter().filter(|event| ledger.done_of(&event.key).is_empty()));
    assert!(waiting.is_empty(), "{waiting:?}");
    drop(running);
}
