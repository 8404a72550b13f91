//! Scheduling and cancelling.

use std::time::Duration;

use keylane::{
    Debounce, OrderLevel, ScheduleError, ScheduleOptions, Scheduled,
    database::{Database, ErrorClass},
};
use keylane_adapters::OnceError;
use keylane_testkit::outbox::recorder::eventually;

use crate::rig::{
    End::{Commit, Rollback, Without},
    Outcome, Rig, Server,
    Step::*,
    note,
};

const HOUR: Duration = Duration::from_secs(3_600);

#[track_caller]
fn scheduled(outcome: &Outcome) -> &[Scheduled] {
    let Outcome::Scheduled(Ok(scheduled)) = outcome else { panic!("{outcome:?}") };
    scheduled
}

#[track_caller]
fn cancelled(outcome: &Outcome) -> u64 {
    let Outcome::Cancelled(Ok(records)) = outcome else { panic!("{outcome:?}") };
    *records
}

pub(crate) async fn a_commit_delivers_and_a_rollback_does_not<T: Server>(rig: &mut Rig<T>) {
    scheduled(&rig.run([Sql(rig.effect("lost")), Schedule(note("a", "lost"))], Rollback).await[0]);
    let done = rig.run([Sql(rig.effect("kept")), Schedule(note("a", "kept"))], Commit).await;
    let (first, delivery) = rig.delivered().await;
    assert_eq!((first, delivery.event_id), (note("a", "kept"), scheduled(&done[0])[0].event_id));
    assert_eq!((rig.effects("lost").await, rig.effects("kept").await), (0, 1));
}

pub(crate) async fn options_reach_the_handler<T: Server>(rig: &mut Rig<T>) {
    let (awkward, id) = ("ö'\"\\ $1 ? 🦀", uuid::Uuid::now_v7());
    let options = ScheduleOptions::new().key(awkward).header("tenant", awkward).event_id(id);
    let options = options.after(Duration::from_millis(1)).expires_after(HOUR).dedup_key(awkward);
    scheduled(&rig.run([ScheduleWith(note("a", awkward), options)], Commit).await[0]);
    let (note, delivery) = rig.delivered().await;
    assert_eq!([&*note.text, &*delivery.key, &*delivery.headers["tenant"]], [awkward; 3]);
    assert_eq!(delivery.event_id, id);
}

pub(crate) async fn many_events_keep_their_order<T: Server>(rig: &mut Rig<T>) {
    let notes = Vec::from_iter((0..299).map(|number| note("many", number)));
    assert_eq!(scheduled(&rig.run([ScheduleAll(notes.clone())], Commit).await[0]).len(), notes.len());
    for note in notes {
        assert_eq!(rig.delivered().await.0, note);
    }
}

pub(crate) async fn a_dedup_key_schedules_once<T: Server>(rig: &mut Rig<T>) {
    let step = |text| ScheduleWith(note("b", text), ScheduleOptions::new().dedup_key("request"));
    rig.run([step("rolled back")], Rollback).await;
    let done = rig.run([step("first"), step("second"), Schedule(note("b", "last"))], Commit).await;
    assert_eq!(Vec::from_iter(done.iter().map(|done| scheduled(done)[0].duplicate)), [false, true, false]);
    assert_eq!([rig.delivered().await.0.text, rig.delivered().await.0.text], ["first", "last"]);
}

pub(crate) async fn cancelling_follows_the_transaction<T: Server>(rig: &mut Rig<T>) {
    let later = ScheduleOptions::new().after(HOUR);
    let reminder = || ScheduleWith(note("c", "reminder"), later.clone().dedup_key("reminder"));
    let done = rig.run([ScheduleWith(note("c", "plain"), later.clone()), reminder()], Commit).await;
    let id = scheduled(&done[0])[0].event_id;
    for (end, left) in [(Rollback, 2), (Commit, 0)] {
        let steps = [Cancel("other", id), Cancel("c", id), Cancel("c", id), CancelDedupKey("c", "reminder")];
        assert_eq!(Vec::from_iter(rig.run(steps, end).await.iter().map(cancelled)), [0, 1, 0, 1]);
        assert_eq!(rig.count("record WHERE status = 4").await, left);
    }
    assert!(
        !scheduled(&rig.run([reminder()], Rollback).await[0])[0].duplicate,
        "the dedup key is free again"
    );

    rig.run([ScheduleWith(note("c", "plain"), later.clone()), reminder()], Commit).await;
    for (end, left) in [(Rollback, 2), (Commit, 0)] {
        let steps = [CancelNotes("other"), CancelNotes("c"), CancelNotes("c")];
        assert_eq!(Vec::from_iter(rig.run(steps, end).await.iter().map(cancelled)), [0, 2, 0]);
        assert_eq!(rig.count("record WHERE status = 4").await, left);
    }
}

pub(crate) async fn debouncing_keeps_the_last_committed_event<T: Server>(rig: &mut Rig<T>) {
    let change = |text, quiet| Debounced(note("digest", text), Debounce::new(quiet).at_most(HOUR));
    rig.run([change("first", HOUR), change("second", HOUR)], Commit).await;
    rig.run([change("rolled back", HOUR)], Rollback).await;
    assert_eq!(rig.count("record WHERE status = 4").await, 1);
    rig.run([change("last", Duration::from_millis(1))], Commit).await;
    assert_eq!(rig.delivered().await.0.text, "last");
    let settled = async {
        while rig.count("record WHERE status = 4").await > 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), settled).await.expect("no replaced event is left");
}

pub(crate) async fn strict_order_holds_its_locks_until_the_commit<T: Server>(rig: &mut Rig<T>) {
    let mut config = rig.stage.config.clone();
    config.schedule.order = OrderLevel::Strict;
    let strict = rig.stage.builder().await.config(config).build().await.unwrap();
    // Whichever locks first commits first, so the two events of each transaction stay together.
    let start = |text: &str| {
        let first = ScheduleAll(["d", "e", "f"].map(|key| note(key, text)).into());
        let steps = vec![first, Sleep(Duration::from_millis(300)), Schedule(note("d", text))];
        tokio::spawn(rig.start(&strict, steps, Commit))
    };
    for done in [start("one"), start("two")] {
        done.await.unwrap().unwrap().iter().for_each(|done| assert!(!scheduled(done).is_empty()));
    }
    let mut of_key = Vec::new();
    for _ in 0..8 {
        of_key.extend(Some(rig.delivered().await.0).filter(|note| note.key == "d").map(|note| note.text));
    }
    assert!(of_key == ["one", "one", "two", "two"] || of_key == ["two", "two", "one", "one"], "{of_key:?}");
}

pub(crate) async fn a_missing_transaction_is_reported<T: Server>(rig: &mut Rig<T>) {
    let once = Once { id: "alone".to_owned(), sql: rig.effect("alone"), fails: false };
    // A client that needs a transaction by its types opens one, and does not commit it.
    let steps = vec![Schedule(note("g", "alone")), CancelDedupKey("g", "none"), once];
    let Some(done) = rig.start(&rig.producer, steps, Without).await else { return };
    assert!(
        matches!(
            done[..],
            [
                Outcome::Scheduled(Err(ScheduleError::NoTransaction)),
                Outcome::Cancelled(Err(ScheduleError::NoTransaction)),
                Outcome::Once(Err(OnceError::NoTransaction)),
            ]
        ),
        "{done:?}"
    );
}

/// The statement stands for a deadlock whose error is ignored.
pub(crate) async fn a_transaction_that_the_server_has_ended_is_reported<T: Server>(rig: &mut Rig<T>) {
    if <T::Db as Database>::NAME == "PostgreSQL" {
        return;
    }
    let once = Once { id: "ended".to_owned(), sql: rig.effect("ended"), fails: false };
    let steps = [Sql("ROLLBACK".to_owned()), Schedule(note("i", "ended")), once, Sql("BEGIN".to_owned())];
    let done = rig.run(steps, Rollback).await;
    let [Outcome::Scheduled(Err(error)), Outcome::Once(Err(OnceError::NoTransaction))] = &done[..] else {
        panic!("{done:?}")
    };
    assert!(error.to_string().contains("had already ended"), "{error}");
    assert_eq!(rig.effects("ended").await, 0);
}

/// Drops a table, so it comes last.
pub(crate) async fn errors_have_a_class_and_no_payload<T: Server>(rig: &mut Rig<T>) {
    eventually("an empty outbox", async || (rig.count("record").await == 0).then_some(())).await;
    let failure = async |step| match rig.run([step], Rollback).await.pop() {
        Some(Outcome::Scheduled(Err(ScheduleError::Store(error)))) => error,
        other => panic!("{other:?}"),
    };
    rig.stage.execute("DROP TABLE {outbox}dedup").await;
    let error = failure(ScheduleWith(note("h", "x"), ScheduleOptions::new().dedup_key("x"))).await;
    assert_eq!(error.class, ErrorClass::Setup, "{error}");
    assert!(error.to_string().contains("Outbox::migrate"), "{error}");
    if <T::Db as Database>::NAME == "PostgreSQL" {
        rig.stage.execute("ALTER TABLE {outbox}record ADD CHECK (record_key <> 'secret')").await;
        let error = failure(Schedule(note("secret", "secret"))).await;
        assert_eq!(error.class, ErrorClass::Record, "{error}");
        assert!(!format!("{error} {error:?}").contains("secret"), "{error}");
    }
}
