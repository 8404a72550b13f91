//! Groups keep their order through rolling deploys. The clock is paused.

use keylane::{
    CircuitBreaker, HandlerError, Signal,
    admin::{Filter, Status},
};
use tokio::time::sleep;

use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Step, dealt, placed, run_of},
    stage::{until_count, until_empty},
};

/// Two members are blocked separately when the group is adopted, and are repaired while another instance has their keys.
#[tokio::test(start_paused = true)]
async fn a_partition_that_returns_has_no_detached_members() {
    const KEYS: u32 = 16;
    let (stage, first) = (Paused::new(), Ledger::default());
    let refusing = |id, number| {
        Ledger::default().handler(id, move |event, _| {
            if event.number == number { Err(HandlerError::permanent("refused")) } else { Ok(()) }
        })
    };
    let events = |number| Vec::from_iter(dealt(KEYS, 1).iter().map(|event| placed(&event.key, number)));
    let (outbox, ungrouped) = stage.run(["first", "second"].map(|id| refusing(id, 1).independent())).await;
    stage.schedule(&outbox, &events(1)).await;
    until_count(&outbox, Status::Failed, (2 * KEYS).into()).await;
    ungrouped.shutdown().await;

    let grouped = || [first.keeper("first"), refusing("second", 2)].map(|member| member.group("orders"));
    let (outbox, staying) = stage.run(grouped()).await;
    sleep(s(5)).await;
    let (_, leaving) = stage.run(grouped()).await;
    sleep(s(10)).await;
    assert_eq!(outbox.admin().retry_all(&Filter::all(), 0).await.unwrap().next, None);
    until_empty(&outbox).await;
    stage.schedule(&outbox, &events(2)).await;
    until_count(&outbox, Status::Failed, KEYS.into()).await;
    leaving.shutdown().await;

    stage.schedule(&outbox, &events(3)).await;
    until_count(&outbox, Status::Pending, 0).await;
    staying.shutdown().await;
    assert_eq!(first.steps(Step::Began).iter().filter(|call| call.event.number == 3).count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_probe_does_not_overtake_a_member_of_another_version() {
    let (stage, ledger) = (Paused::new(), Ledger::default());
    let mailer = ledger.handler("mailer", |event, _| {
        if event.key == "sound" { Ok(()) } else { Err(HandlerError::new("status 500")) }
    });
    let builder = stage.builder().circuit_breaker(CircuitBreaker::default().keys(2));
    let outbox = builder.handler(mailer).group_handlers("all").build().await.unwrap();
    let running = outbox.start().await.unwrap();
    stage.schedule(&outbox, &dealt(2, 1)).await;
    stage
        .signals
        .first("the circuit to open", |it| matches!(it, Signal::CircuitOpened { .. }).then_some(()))
        .await;

    let next_version = stage.outbox(["books", "mailer"].map(|id| Ledger::default().keeper(id))).await;
    stage.schedule(&next_version, &run_of("sound", 1)).await;
    sleep(s(30)).await;
    running.shutdown().await;
    assert_eq!(ledger.done_of("sound"), [0; 0]);
    assert!(stage.signals.count(|signal| matches!(signal, Signal::Unroutable { .. })) > 0);
}
