//! A circuit knows only what its own process has seen. Old rows neither date it nor lift it.

use keylane::RetryPolicy;
use tokio::time::{Instant, sleep, sleep_until};

use super::service::{MODES, Service, down, status_500};
use crate::{
    guarantees::leases::s,
    ledger::{Ledger, Placed, Step, dealt, placed},
};

fn orders(count: u32) -> Vec<Placed> {
    (0..count).map(|number| placed(&format!("order-{number}"), 1)).collect()
}

#[tokio::test(start_paused = true)]
async fn records_that_were_only_queued_do_not_inherit_an_earlier_outage() {
    for mode in MODES {
        let (ledger, policy) = (Ledger::default(), RetryPolicy::default().max_unavailable(s(70)));
        let handlers = || vec![down(&ledger, 0..3 + 75 + 40, status_500).retry(policy.clone())];
        let mut service = Service::start(mode, 1, handlers).await;
        service.schedule(&dealt(20, 1)).await;
        sleep(s(3)).await;
        let (producer, running) = service.replicas.remove(0);
        running.shutdown().await;
        service.stage.schedule(&producer, &orders(60)).await;
        sleep(s(75)).await;
        service.join(handlers()).await;
        sleep(s(120)).await;
        let done = ledger.steps(Step::Done);
        assert_eq!(done.iter().filter(|call| call.event.key.starts_with("order")).count(), 60, "{mode:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_overdue_record_does_not_lift_a_young_circuit() {
    for mode in MODES {
        let (ledger, outage) = (Ledger::default(), Instant::now() + s(200)..Instant::now() + s(230));
        let handlers = || {
            let outage = outage.clone();
            let handler = ledger.handler("mailer", move |event, _| {
                if event.key == "bad" || outage.contains(&Instant::now()) {
                    Err(status_500())
                } else {
                    Ok(())
                }
            });
            vec![handler.retry(RetryPolicy::fixed(s(2)).max_retries(1_000).max_unavailable(s(70)))]
        };
        let service = Service::start(mode, 1, handlers).await;
        service.schedule(&[placed("bad", 1)]).await;
        sleep_until(outage.start).await;
        service.schedule(&orders(500)).await;
        service.assert_unharmed(&ledger, 500).await;
        let calls = ledger.steps(Step::Failed).iter().filter(|call| outage.contains(&call.at)).count();
        assert!(calls <= 20, "{mode:?}: {calls} calls");
    }
}
