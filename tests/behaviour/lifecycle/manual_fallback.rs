//! The fallback that the manual prints loses nothing in an outage.

use keylane::{
    Config, Failure, HandlerError, Record, State, admin::Filter, handler::DeadLetterTable, handlers,
    outbox_fallback_handler,
};
use tokio::time::{Instant, sleep};

use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Step, placed},
    stage::until_empty,
};

#[outbox_fallback_handler(default)]
async fn keep(
    record: &Record,
    failure: &Failure,
    State(table): State<DeadLetterTable>,
) -> Result<(), HandlerError> {
    table.keep(record, failure, &record.delivery.handler).await
}

#[tokio::test(start_paused = true)]
async fn the_fallback_of_the_manual_stores_what_an_outage_has_failed() {
    let (_, printed) = include_str!("../../../docs/handlers.md").split_once("_handler(default)]").unwrap();
    let (printed, _) = printed.split_once("```").unwrap();
    assert!(include_str!("manual_fallback.rs").contains(printed), "the manual has another one: {printed}");

    let (stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
    let ends = Instant::now() + s(30);
    let mail = ledger.handler("mail", move |_, _| match Instant::now() < ends {
        true => Err(HandlerError::new("down")),
        false => Ok(()),
    });
    let (outbox, running) = stage.run(handlers![keep].into_iter().chain([mail])).await;
    for number in 0..200 {
        stage.schedule(&outbox, &[placed(&format!("order-{number}"), 1)]).await;
        sleep(s(1) / 2).await;
    }
    until_empty(&outbox).await;
    running.shutdown().await;
    let stored = outbox.admin().dead_letters(&Filter::all(), 0, 200).await.unwrap().len();
    assert!(stored > 0 && stored + ledger.steps(Step::Done).len() == 200, "{stored}");
}
