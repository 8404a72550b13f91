//! Fetches leave out a paused handler. Its backlog must neither delay the others nor hide their records.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use keylane::{
    Config, Delivery, Handler, HandlerError, OnFailure, Outbox, Registration, RetryPolicy, Running,
    database::Database,
    inner::conditions::{Conditions, Passage, Written},
    memory::Memory,
};
use tokio::time::{Instant, sleep};

use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Cancelled, Ledger, Step, dealt, placed},
    stage::Stage,
    user::User,
};

struct Mailer;

impl Handler for Mailer {
    type Event = Cancelled;

    async fn handle(&self, _: Cancelled, _: &Delivery) -> Result<(), HandlerError> {
        Ok(())
    }
}

fn mailer() -> Registration {
    Registration::typed("mail", Mailer).independent()
}

async fn paused_mails<DB: Database>(outbox: &Outbox<DB>, count: usize) {
    outbox.admin().pause_handler("mail").await.unwrap();
    let mails = Vec::from_iter((0..count).map(|number| Cancelled { key: format!("mail-{number}") }));
    outbox.transaction(async |tx| outbox.schedule_all(tx, &mails).await).await.unwrap();
}

/// The two late records lie further below the scan than MariaDB reads with each fetch.
pub(crate) async fn a_commit_far_below_a_paused_backlog_is_neither_overtaken_nor_lost<T: User>(
    stage: &Stage<T>,
) {
    let ledger = Ledger::default();
    let outbox = stage.outbox([ledger.keeper("books").independent(), mailer()]).await;
    outbox.publish_handlers().await.unwrap();
    let (mut followed, mut alone) = (T::begin(&stage.pool).await, T::begin(&stage.pool).await);
    outbox.schedule(&mut alone, &placed("alone", 1)).await.unwrap();
    outbox.schedule(&mut followed, &placed("followed", 1)).await.unwrap();
    paused_mails(&outbox, 17_000).await;
    let running = outbox.start().await.unwrap();
    stage.schedule(&outbox, &[placed("ahead", 1)]).await;
    ledger.until_done(1).await;
    outbox.schedule(&mut followed, &placed("followed", 2)).await.unwrap();
    T::commit(followed).await;
    outbox.wake();
    ledger.until_done(3).await;
    assert_eq!(ledger.done_of("followed"), [1, 2]);
    T::commit(alone).await;
    ledger.until_done(4).await;
    running.shutdown().await;
}

/// Lists the calls of the store. A read of due records takes as long as `due` says.
#[derive(Debug, Default)]
struct Calls {
    made: Mutex<Vec<&'static str>>,
    due: Duration,
}

impl Conditions for Calls {
    fn meet(&self, call: &'static str) -> Passage {
        self.made.lock().unwrap().push(call);
        Passage { before: if call == "fetch due" { self.due } else { Duration::ZERO }, ..Passage::default() }
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wrote(&self, _: Vec<Written>) {}
}

impl Calls {
    /// The number of these calls since the last count.
    fn count(&self, call: &str) -> usize {
        std::mem::take(&mut *self.made.lock().unwrap()).iter().filter(|made| made.starts_with(call)).count()
    }
}

/// A worker with default settings beside this many paused mails.
async fn beside(mails: usize, books: Registration, calls: &Arc<Calls>) -> (Paused, Outbox<Memory>, Running) {
    let stage = Paused { config: Config::default(), ..Paused::new() };
    let stage = Paused { pool: stage.pool.under(Arc::clone(calls) as _), ..stage };
    let outbox = stage.outbox([books.independent(), mailer()]).await;
    outbox.publish_handlers().await.unwrap();
    paused_mails(&outbox, mails).await;
    let running = outbox.start().await.unwrap();
    (stage, outbox, running)
}

/// One scan covers at most 65,536 ids.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_retry_does_not_send_the_scan_back_across_a_paused_backlog() {
    let (ledger, calls) = (Ledger::default(), Arc::new(Calls::default()));
    let fails_once =
        |_: &_, call: &Delivery| if call.attempt == 1 { Err(HandlerError::new("no")) } else { Ok(()) };
    let books = ledger.handler("books", fails_once).retry(RetryPolicy::fixed(Duration::from_millis(10)));
    let (stage, outbox, _running) = beside(70_000, books, &calls).await;
    let mut scans = Vec::new();
    for pauses in [true, false] {
        if !pauses {
            outbox.admin().discard_backlog("mail", drop).await.unwrap();
        }
        sleep(s(20)).await;
        // Polls come at random times, and one that falls into a round adds a scan.
        let mut rounds = Vec::new();
        for _ in 0..3 {
            sleep(s(1) / 2).await;
            calls.count("");
            let done = ledger.steps(Step::Done).len();
            stage.schedule(&outbox, &[placed("a", done as u32 + 1), placed("a", done as u32 + 2)]).await;
            ledger.until_done(done + 2).await;
            rounds.push(calls.count("scan"));
        }
        scans.push(rounds.into_iter().min());
    }
    assert_eq!(scans[0], scans[1], "with the backlog, and without");
}

/// The record lies behind more ids than one step of the search covers.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "server-tests"), ignore = "slow without optimization")]
async fn a_repair_behind_a_paused_backlog_is_found_within_a_poll() {
    let (ledger, calls) = (Ledger::default(), Arc::new(Calls::default()));
    let seen = ledger.clone();
    let fails_once = move |_: &_, _: &_| match seen.steps(Step::Failed).len() {
        0 => Err(HandlerError::permanent("no")),
        _ => Ok(()),
    };
    let books = ledger.handler("books", fails_once).on_failure(OnFailure::Continue);
    let (stage, outbox, _running) = beside(70_000, books, &calls).await;
    for number in 1..=3 {
        stage.schedule(&outbox, &[placed("a", number)]).await;
        sleep(s(10)).await;
    }
    assert_eq!(calls.count("first pending"), 0, "an idle worker does not search");
    let (operator, retried) = (stage.outbox([]).await.admin(), Instant::now());
    assert!(operator.retry(ledger.steps(Step::Failed)[0].delivery.id).await.unwrap());
    ledger.until_done(3).await;
    assert!(retried.elapsed() < s(3));
    assert!(calls.count("first pending") >= 2);
}

/// Each read takes longer than a fetch may spend on them, so the partitions are spread over many fetches.
#[tokio::test(start_paused = true)]
async fn due_records_that_are_read_in_slices_all_arrive_within_a_poll() {
    let ledger = Ledger::default();
    let calls = Arc::new(Calls { due: Duration::from_millis(100), ..Calls::default() });
    let (stage, outbox, _running) = beside(10, ledger.keeper("books"), &calls).await;
    let (events, options) = (dealt(400, 1), keylane::ScheduleOptions::new().after(s(1)));
    outbox.transaction(async |tx| outbox.schedule_all_with(tx, &events, options).await).await.unwrap();
    let began = Instant::now();
    sleep(s(1)).await;
    stage.schedule(&outbox, &[placed("new", 1)]).await;
    ledger.until(Step::Done, Some("new"), 1).await;
    assert!(began.elapsed() < Duration::from_millis(1_250), "it waits for two slices at most");
    ledger.until_done(401).await;
    assert!(began.elapsed() < s(6));
    sleep(s(20)).await;
    calls.count("");
    sleep(s(20)).await;
    assert!(calls.count("fetch due") <= 11, "a slow link alone does not keep the slices small");
}
