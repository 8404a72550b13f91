//! Fetches leave out a paused handler, and so never begin at the head of the table by themselves.

use keylane::{Config, HandlerError, OnFailure};
use tokio::time::{Instant, sleep};

use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Step, placed},
};

#[tokio::test(start_paused = true)]
async fn another_process_retries_a_record_that_blocks_no_key() {
    let (stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
    let calls = ledger.clone();
    let fails_once = ledger.handler("books", move |_, _| match calls.steps(Step::Failed).len() {
        0 => Err(HandlerError::permanent("no")),
        _ => Ok(()),
    });
    let books = fails_once.on_failure(OnFailure::Continue).independent();
    let (outbox, _running) = stage.run([books, Ledger::default().keeper("mail").independent()]).await;
    let operator = stage.outbox([]).await.admin();
    operator.pause_handler("mail").await.unwrap();
    sleep(s(10)).await;
    for number in 1..=3 {
        stage.schedule(&outbox, &[placed("a", number)]).await;
        sleep(s(10)).await;
    }
    let retried = Instant::now();
    assert!(operator.retry(ledger.steps(Step::Failed)[0].delivery.id).await.unwrap());
    sleep(s(60)).await;
    assert_eq!(ledger.done_of("a"), [2, 3, 1]);
    assert!(ledger.steps(Step::Done)[2].at - retried < s(3));
}
