//! Histories with repeats, cancellations and ejections, with and without their causes.

use keylane_checker::{CallKind, Called, End, Expect, Invariant, Judge, Repeats, Status, What};
use uuid::Uuid;

use crate::script::Script;

fn caught(script: Script) -> Option<Invariant> {
    let mut judge = Judge::new(Expect { repeats: Repeats::Explained, ..Expect::default() });
    script.0.iter().find_map(|event| judge.take(event).err()).map(|violation| violation.invariant)
}

/// Instance `a` is calling record 1, and a shutdown would wait for two more events.
fn calling() -> Script {
    let limits = What::Limits { bounds: [].into(), discard_noticed: 0, shutdown_waits: 2 };
    let scheduled = Script::default().then(limits).joined(&["a", "b"]).claim("a", 1).scheduling(1);
    scheduled.then(What::Committing { tx: 1 }).stored(1).then(What::Committed { tx: 1 }).begin(1, "a", 1, 1)
}

fn waited(script: Script) -> Script {
    script.then(What::Saw { what: "time".to_owned() })
}

fn ejected(handler: Option<&str>) -> What {
    What::Ejected { instance: "a".to_owned(), handler: handler.map(str::to_owned) }
}

#[test]
fn a_lock_excuses_a_repeat_only_of_its_lane_after_a_handover() {
    let done = || calling().end(1, End::Ok);
    let handed_over = |script: Script| {
        caught(
            script.then(What::Unclaimed { partition: 7, generation: 1 }).claim("b", 2).called(2, "b", 1, 2),
        )
    };
    let lane = |key: &str| What::LaneLocked { key: key.to_owned(), handler: "worker".to_owned() };
    assert_eq!(handed_over(done()), Some(Invariant::Replays));
    assert_eq!(handed_over(done().then(What::Unwritable { id: 1 })), None);
    assert_eq!(handed_over(done().then(lane("key"))), None);
    assert_eq!(handed_over(done().then(lane("other"))), Some(Invariant::Replays));
    assert_eq!(caught(done().then(lane("key")).called(2, "a", 1, 1)), Some(Invariant::Replays));

    let forced = || What::ShutdownForced { instance: "a".to_owned() };
    assert_eq!(handed_over(waited(done().then(What::Stopping)).then(forced())), None);
    assert_eq!(handed_over(done().then(What::Stopping).then(forced())), Some(Invariant::Cancellation));
}

#[test]
fn only_the_deadline_of_a_shutdown_or_of_database_trouble_cancels_a_call() {
    let cancelled = |script: Script| caught(script.then(What::CallCancelled { call: 1 }));
    assert_eq!(cancelled(calling().then(What::Stopping)), Some(Invariant::Cancellation));
    assert_eq!(cancelled(waited(calling().then(What::Stopping))), None);
    assert_eq!(cancelled(calling().fault("pause", "a")), None);
    assert_eq!(cancelled(calling().fault("pause", "b")), Some(Invariant::Cancellation));
    assert_eq!(cancelled(waited(calling().fault("sick", "a").then(ejected(None)))), None);
    let in_trouble = (2..6).fold(calling(), |script, id| begin(script, id).end(id, End::Failed));
    assert_eq!(cancelled(waited(in_trouble.then(ejected(Some("worker"))))), Some(Invariant::Cancellation));
}

/// Stores and calls a record of a key of its own.
fn begin(script: Script, number: u64) -> Script {
    let (id, event, key, handler) =
        (number as i64, Uuid::from_u128(number.into()), format!("key-{number}"), "worker".to_owned());
    let called = Called {
        id,
        event,
        handler: handler.clone(),
        key: key.clone(),
        partition: 7,
        generation: 1,
        attempt: 1,
    };
    let (instance, kind) = ("a".to_owned(), CallKind::Single);
    script
        .then(What::Scheduling {
            call: number,
            tx: number,
            event,
            key: key.clone(),
            handlers: vec![],
            delayed: false,
        })
        .committed(number)
        .then(What::Stored { id, event, handler, key, partition: 7, status: Status::Pending })
        .then(What::CallBegan { call: number, instance, kind, records: vec![called] })
}

#[test]
fn slow_failures_are_a_cause_for_an_ejection_only_if_few_calls_deliver() {
    let after = |failures: u64, deliveries: u64| {
        let failing = (2..2 + failures).fold(calling(), begin);
        let delivered =
            (100..100 + deliveries).fold(failing, |script, id| begin(script, id).end(id, End::Ok));
        let failed = (2..2 + failures).fold(delivered, |script, id| script.end(id, End::Failed));
        caught(failed.then(ejected(Some("worker"))))
    };
    assert_eq!([after(4, 0), after(4, 5)], [None, None]);
    assert_eq!([after(3, 0), after(4, 100)], [Some(Invariant::Ejection); 2]);
    assert_eq!(caught(calling().fault("rows", "a").then(ejected(None))), Some(Invariant::Ejection));
}
