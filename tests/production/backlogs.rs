//! Discarding all undelivered records of one handler.

use std::time::Duration;

use keylane::{
    CircuitBreaker, Completed, Config, HandlerError, Mode, Outbox, Registration, RetryPolicy,
    ScheduleOptions,
    admin::{Admin, Filter, InstanceId, Status},
    database::ErrorClass,
    inner::NewInstance,
};
use tokio::{sync::Notify, time::sleep};

use crate::{
    ledger::{Ledger, Step, dealt, placed, run_of, typed},
    recorder::eventually,
    stage::{Stage, until_count, until_empty, until_reported},
    target::MemoryTarget,
    user::User,
};

const HOUR: Duration = Duration::from_secs(3_600);

/// What becomes of a record depends on its key.
fn mailer(ledger: &Ledger) -> Registration {
    let handler = ledger.handler("mail", |event, _| match event.key.as_str() {
        "failed" => Err(HandlerError::permanent("no such address")),
        "retrying" => Err(HandlerError::new("status 503")),
        _ => Ok(()),
    });
    handler.retry(RetryPolicy::fixed(HOUR).max_delay(HOUR))
}

/// Pending, retrying, scheduled, claimed, held and failed records.
async fn counts(admin: &Admin, handler: &str) -> Vec<u64> {
    admin.count_backlog(handler).await.unwrap().counts().iter().map(|(_, count)| count.value).collect()
}

async fn pause<T: User>(stage: &Stage<T>, admin: &Admin) {
    assert!(admin.pause_handler("mail").await.unwrap());
    stage
        .signals
        .at_least(1, "the pause", |signal| matches!(signal, keylane::Signal::PausesChanged { .. }))
        .await;
}

async fn discard_each_state<T: User>(stage: &mut Stage<T>, is_grouped: bool, expected: [u64; 6]) {
    stage.config.retention.completed = Completed::Keep;
    let (mail, books) = (Ledger::default(), Ledger::default());
    let handlers = [mailer(&mail), books.keeper("books")];
    let (outbox, running) =
        stage.run(handlers.map(|it| if is_grouped { it.group("shop") } else { it })).await;
    let (admin, reminder) = (outbox.admin(), placed("reminder", 1));
    let later = ScheduleOptions::new().after(HOUR);
    outbox.transaction(async |tx| outbox.schedule_with(tx, &reminder, later).await).await.unwrap();
    stage.schedule(&outbox, &["sent", "failed", "retrying"].map(|key| run_of(key, 3)).concat()).await;
    eventually("the outcomes", async || (counts(&admin, "mail").await == expected).then_some(())).await;
    until_reported(&admin).await;
    assert_eq!(admin.discard_backlog("mail", drop).await.unwrap_err().class, ErrorClass::Refused);

    pause(stage, &admin).await;
    stage.schedule(&outbox, &[placed("failed", 4), placed("pending", 1)]).await;
    assert_eq!(admin.discard_backlog("mail", drop).await.unwrap(), 9);
    assert_eq!(counts(&admin, "mail").await, [0; 6]);
    assert_eq!(admin.counts().await.unwrap().stopped_lanes, []);

    let calls = mail.steps(Step::Began).len();
    assert!(admin.resume_handler("mail").await.unwrap());
    stage.schedule(&outbox, &[placed("pending", 2)]).await;
    until_count(&outbox, Status::Completed, 12 + 4).await;
    assert_eq!((mail.steps(Step::Began).len() - calls, mail.done_of("pending")), (1, vec![2]));
    assert_eq!(counts(&admin, "books").await, [0, 0, 1, 0, 0, 0]);
    if stage.config.mode == Mode::Partitioned {
        assert_eq!(books.assert_in_order(), 12);
    }
    running.shutdown().await;
}

pub(crate) async fn a_backlog_is_discarded_in_every_state<T: User>(stage: &mut Stage<T>) {
    discard_each_state(stage, false, [0, 1, 1, 0, 4, 1]).await;
}

pub(crate) async fn a_group_resumes_in_order_after_the_backlog_of_a_member<T: User>(stage: &mut Stage<T>) {
    discard_each_state(stage, true, [0, 1, 1, 0, 4, 1]).await;
}

pub(crate) async fn a_backlog_is_discarded_in_claimed_mode<T: User>(stage: &mut Stage<T>) {
    stage.config.mode = Mode::Claimed;
    discard_each_state(stage, false, [0, 3, 1, 0, 0, 3]).await;
}

pub(crate) async fn a_discarded_backlog_leaves_dead_letters_and_the_stop_of_another_member<T: User>(
    stage: &mut Stage<T>,
) {
    let books = Ledger::default();
    let declining = books.handler("books", |event, _| {
        if *event == placed("a", 1) { Err(HandlerError::permanent("declined")) } else { Ok(()) }
    });
    let mail = mailer(&Ledger::default()).dead_letter_table();
    let (outbox, running) = stage.run([declining.group("shop"), mail.group("shop")]).await;
    let admin = outbox.admin();
    stage.schedule(&outbox, &[run_of("a", 3), run_of("failed", 1)].concat()).await;
    until_count(&outbox, Status::Pending, 0).await;
    pause(stage, &admin).await;
    assert_eq!(admin.discard_backlog("mail", drop).await.unwrap(), 3);
    let lanes = admin.stopped_lanes(&Filter::all(), 0, 10).await.unwrap();
    assert_eq!((lanes.len(), lanes[0].held), (1, 2));
    assert!(admin.discard(lanes[0].record).await.unwrap() && admin.resume_handler("mail").await.unwrap());
    until_empty(&outbox).await;
    assert_eq!((books.done_of("a"), admin.overview().await.unwrap().dead_letters.value), (vec![2, 3], 1));
    running.shutdown().await;
}

/// The backlog is larger than a page, and its blocked key holds more records than are released at once.
pub(crate) async fn an_interrupted_discard_continues_and_spares_newer_records<T: User>(stage: &mut Stage<T>) {
    let (outbox, running) = stage.run([mailer(&Ledger::default())]).await;
    let admin = outbox.admin();
    stage.schedule(&outbox, &run_of("failed", 1_100)).await;
    until_count(&outbox, Status::Held, 1_099).await;
    running.shutdown().await;
    stage.schedule(&outbox, &dealt(1_000, 5)).await;
    let [first, second] = [(); 2].map(|()| Notify::new());
    tokio::select! {
        biased;
        () = first.notified() => {}
        done = admin.discard_backlog("mail", |_| first.notify_one()) => panic!("it was not interrupted: {done:?}"),
    }
    let left: u64 = counts(&admin, "mail").await.iter().sum();
    assert!((1..6_100).contains(&left), "{left}");
    let producer = async {
        second.notified().await;
        stage.schedule(&outbox, &[placed("failed", 1_101)]).await;
    };
    assert_eq!(
        tokio::join!(admin.discard_backlog("mail", |_| second.notify_one()), producer).0.unwrap(),
        left
    );
    assert_eq!(counts(&admin, "mail").await, [1, 0, 0, 0, 0, 0]);
    assert_eq!(admin.counts().await.unwrap().stopped_lanes, []);
}

async fn with_defaults(
    mode: Mode,
    handler: Registration,
) -> (Outbox<keylane::memory::Memory>, keylane::Running) {
    let mut stage = Stage::<MemoryTarget>::open().await.unwrap();
    stage.config = Config::default();
    stage.config.mode = mode;
    let (outbox, running) = stage.run([handler]).await;
    stage.schedule(&outbox, &dealt(100, 5)).await;
    (outbox, running)
}

/// As a script would, without time for the workers to notice each step.
async fn pause_discard_and_resume(admin: &Admin) -> u64 {
    assert!(admin.pause_handler("mail").await.unwrap());
    let discarded = admin.discard_backlog("mail", drop).await.unwrap();
    assert!(admin.resume_handler("mail").await.unwrap());
    discarded
}

/// Its calls outlast a short pause.
fn slow_mailer(ledger: &Ledger) -> Registration {
    let calls = ledger.clone();
    let slow = typed("mail", move |event, delivery| {
        calls.push(Step::Began, &event, &delivery);
        calls.push(Step::Done, &event, &delivery);
        async {
            sleep(Duration::from_secs(20)).await;
            Ok(())
        }
    });
    slow.concurrency(2)
}

#[tokio::test(start_paused = true)]
async fn a_pause_within_a_call_repeats_and_loses_nothing() {
    let ledger = Ledger::default();
    let (outbox, _running) = with_defaults(Mode::Partitioned, slow_mailer(&ledger)).await;
    sleep(Duration::from_secs(1)).await;
    assert!(outbox.admin().pause_handler("mail").await.unwrap());
    sleep(Duration::from_secs(6)).await;
    assert!(outbox.admin().resume_handler("mail").await.unwrap());
    sleep(Duration::from_secs(5_100)).await;
    assert_eq!(ledger.assert_in_order(), 500);
}

#[tokio::test(start_paused = true)]
async fn no_record_of_a_discarded_backlog_is_called_from_memory() {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        let ledger = Ledger::default();
        let (outbox, _running) = with_defaults(mode, slow_mailer(&ledger)).await;
        sleep(Duration::from_secs(1)).await;
        assert!(outbox.admin().retire_handler("mail").await.unwrap(), "that must not prevent the pause");
        assert_eq!(pause_discard_and_resume(&outbox.admin()).await, 500);
        sleep(Duration::from_secs(120)).await;
        assert_eq!(ledger.steps(Step::Began).len(), 2, "{mode:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_alarm_of_an_outage_ends_with_its_backlog() {
    for mode in [Mode::Partitioned, Mode::Claimed] {
        let down = Ledger::default().handler("mail", |_, _| Err(HandlerError::new("status 503")));
        let (outbox, running) = with_defaults(mode, down.circuit_breaker(CircuitBreaker::default())).await;
        sleep(Duration::from_secs(400)).await;
        assert!(!outbox.admin().overview().await.unwrap().alarms.is_empty());
        assert_eq!(pause_discard_and_resume(&outbox.admin()).await, 500);
        sleep(Duration::from_secs(60)).await;
        assert_eq!(outbox.admin().overview().await.unwrap().alarms, []);
        assert_eq!(running.health().state.to_string(), "healthy");
    }
}

/// A worker with 500 records, and an operator who has the default settings.
async fn polling_every(seconds: u64, mode: Mode, handler: Registration) -> (Admin, keylane::Running) {
    let mut stage = Stage::<MemoryTarget>::open().await.unwrap();
    stage.config = Config::default();
    let admin = stage.outbox([]).await.admin();
    stage.config.mode = mode;
    stage.config.delivery.poll_interval = Duration::from_secs(seconds);
    // No renewal notices the discard.
    stage.config.delivery.claim_lease = HOUR;
    let (outbox, running) = stage.run([handler]).await;
    stage.schedule(&outbox, &dealt(100, 5)).await;
    (admin, running)
}

#[tokio::test(start_paused = true)]
async fn no_call_starts_after_a_discard_whatever_the_poll_interval() {
    let mut late = Vec::new();
    for mode in [Mode::Partitioned, Mode::Claimed] {
        for (poll, offset) in
            [2, 10, 30].into_iter().flat_map(|poll| (0..6).map(move |step| (poll, 1 + 7 * step)))
        {
            let ledger = Ledger::default();
            let (admin, _running) = polling_every(poll, mode, slow_mailer(&ledger)).await;
            sleep(Duration::from_secs(offset)).await;
            assert!(pause_discard_and_resume(&admin).await > 450);
            let calls = ledger.steps(Step::Began).len();
            sleep(Duration::from_secs(200)).await;
            if ledger.steps(Step::Began).len() > calls {
                late.push((mode, poll, offset));
            }
        }
    }
    assert_eq!(late, []);
}

/// Quick calls make for long runs, so records wait behind the one call that outlasts the pause.
#[tokio::test(start_paused = true)]
async fn a_run_that_outlasts_a_pause_calls_only_what_still_exists() {
    for (mode, discards) in
        [Mode::Partitioned, Mode::Claimed].into_iter().flat_map(|mode| [(mode, true), (mode, false)])
    {
        let ledger = Ledger::default();
        let calls = ledger.clone();
        let handler = typed("mail", move |event, delivery| {
            calls.push(Step::Began, &event, &delivery);
            let is_slow = calls.steps(Step::Began).len() == 202;
            async move {
                if is_slow {
                    sleep(Duration::from_secs(25)).await;
                }
                Ok(())
            }
        });
        let (admin, _running) = polling_every(2, mode, handler.concurrency(1)).await;
        sleep(Duration::from_secs(1)).await;
        if discards {
            pause_discard_and_resume(&admin).await;
        } else {
            admin.pause_handler("mail").await.unwrap();
            sleep(Duration::from_secs(10)).await;
            admin.resume_handler("mail").await.unwrap();
        }
        sleep(Duration::from_secs(40)).await;
        assert_eq!(ledger.steps(Step::Began).len(), if discards { 202 } else { 500 }, "{mode:?}");
    }
}

/// Discards beside a live worker whose report never changes. Returns the result, and how many records are left.
async fn discard_beside(fields: &str) -> (Result<u64, String>, u64) {
    let mut stage = Stage::<MemoryTarget>::open().await.unwrap();
    stage.config = Config::default();
    let outbox = stage.outbox([Ledger::default().keeper("mail")]).await;
    stage.schedule(&outbox, &run_of("a", 3)).await;
    let worker = NewInstance {
        id: InstanceId::generate(),
        name: "shop-7".into(),
        version: String::new(),
        fence_rows: 0,
    };
    let report = format!(r#"{{"handlers":{{"mail":{{}}}}{fields}}}"#);
    let (admin, store) = (outbox.admin(), stage.store());
    let reporting = async {
        loop {
            store.write_report(&worker, Mode::Claimed, report.clone()).await.unwrap();
            sleep(Duration::from_secs(5)).await;
        }
    };
    let discarding = async {
        until_reported(&admin).await;
        admin.pause_handler("mail").await.unwrap();
        admin.discard_backlog("mail", drop).await.map_err(|error| error.to_string())
    };
    let result = tokio::select! { result = discarding => result, never = reporting => never };
    (result, counts(&admin, "mail").await[0])
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_never_confirms_the_pause_is_named_and_nothing_is_deleted() {
    let of_an_earlier_pause = r#","poll_interval_ms":2000,"paused":{"ids":["mail"],"changes":0}"#;
    for fields in ["", r#","poll_interval_ms":2000"#, of_an_earlier_pause] {
        let (result, left) = discard_beside(fields).await;
        assert!(result.unwrap_err().contains("shop-7") && left == 3);
    }
}
