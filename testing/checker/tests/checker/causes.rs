//! Histories with repeats, cancellations and ejections, with and without their causes.

use keylane_checker::{Backoff, CallKind, Called, End, Expect, Invariant, Judge, Repeats, Status, What};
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

#[test]
fn a_handover_of_a_batch_excuses_an_uncounted_failure_only_if_its_fallback_was_due() {
    let repeated = |end: End, retries: usize| {
        let called = |id: i64, key: &str, partition| {
            let (event, handler) = (Uuid::from_u128(id as u128), "worker".to_owned());
            Called { id, event, handler, key: key.to_owned(), partition, generation: 1, attempt: 1 }
        };
        let records = vec![called(1, "key", 7), called(2, "other", 8)];
        let Called { event, handler, key, .. } = records[1].clone();
        let instance = || "a".to_owned();
        let script = Script::default()
            .joined(&["a"])
            .claim("a", 1)
            .then(What::Claimed { partition: 8, instance: instance(), generation: 1 })
            .scheduled(1)
            .stored(1)
            .then(What::Scheduling {
                call: 2,
                tx: 2,
                event,
                key: key.clone(),
                handlers: vec![],
                delayed: false,
            })
            .committed(2)
            .then(What::Stored {
                id: 2,
                event,
                handler: handler.clone(),
                key,
                partition: 8,
                status: Status::Pending,
            })
            .then(What::CallBegan { call: 1, instance: instance(), kind: CallKind::Batch, records })
            .then(What::CallEnded { call: 1, ends: vec![end, End::Ok] })
            .then(What::Changed { id: 2, status: Status::Gone, attempts: 0, by: Some(instance()) })
            .then(What::Unclaimed { partition: 8, generation: 1 })
            .begin(2, "a", 1, 1);
        let backoff = [(handler.clone(), Backoff { least: vec![0; retries], most: vec![] })].into();
        let mut judge = Judge::new(Expect { fallbacks: [handler].into(), backoff, ..Expect::default() });
        script.0.iter().find_map(|event| judge.take(event).err()).map(|violation| violation.invariant)
    };
    assert_eq!([repeated(End::Permanent, 3), repeated(End::Failed, 0)], [None, None]);
    assert_eq!(repeated(End::Failed, 1), Some(Invariant::Attempts));
}

#[test]
fn only_a_fault_excuses_that_a_failed_delayed_record_is_passed_after_a_handover() {
    let passed = |between: fn(Script) -> Script| {
        let (event, key, handler) = (Uuid::from_u128(1), || "key".to_owned(), || "worker".to_owned());
        let reminder =
            What::Scheduling { call: 1, tx: 1, event, key: key(), handlers: vec![handler()], delayed: true };
        let row = What::Stored {
            id: 1,
            event,
            handler: handler(),
            key: key(),
            partition: 7,
            status: Status::Delayed,
        };
        let script = Script::default().joined(&["a", "b"]).claim("a", 1).then(reminder);
        let script = script.then(What::Committing { tx: 1 }).then(row).then(What::Committed { tx: 1 });
        let script = script.scheduling(2).then(What::Committing { tx: 2 }).begin(1, "a", 1, 1).stored(2);
        let script = between(script.then(What::Committed { tx: 2 }).end(1, End::Permanent));
        caught(
            script.then(What::Unclaimed { partition: 7, generation: 1 }).claim("b", 2).called(2, "b", 2, 2),
        )
    };
    assert_eq!(passed(|script| script), Some(Invariant::Place));
    assert_eq!(passed(|script| script.fault("outage", "a")), None);
}
