//! Histories in which an operator's action has no effect.

use keylane_checker::{Expect, Invariant, Status, What};

use crate::script::{Script, caught};

fn is_caught(script: Script) -> bool {
    let expect = Expect {
        pause_noticed: Some(2),
        retirement_noticed: Some(2),
        brackets_repairs: true,
        ..Expect::default()
    };
    caught(&script, expect).inspect(|invariant| assert_eq!(*invariant, Invariant::Operator)).is_some()
}

fn stored(script: Script) -> Script {
    script.scheduling(1).then(What::Committing { tx: 1 }).stored(1).then(What::Committed { tx: 1 })
}

fn later(script: Script) -> Script {
    (0..3).fold(script, |script, _| script.then(What::Saw { what: "time".to_owned() }))
}

#[test]
fn a_running_worker_follows_a_pause_in_time() {
    let paused = || {
        stored(Script::default()).then(What::Operating).then(What::Paused { handler: "worker".to_owned() })
    };
    assert!(is_caught(later(paused()).called(1, "a", 1, 1)));
    assert!(!is_caught(paused().called(1, "a", 1, 1)));
    assert!(!is_caught(later(paused()).then(What::Resuming).called(1, "a", 1, 1)));
}

#[test]
fn a_retired_handler_gets_no_records_until_it_is_published_again() {
    let retired =
        || Script::default().then(What::Operating).then(What::Retired { handler: "worker".to_owned() });
    assert!(is_caught(stored(later(retired()))));
    assert!(!is_caught(stored(retired())));
    assert!(!is_caught(stored(later(retired().then(What::Starting)))));
}

#[test]
fn repairs_and_erasures_write_what_they_report() {
    let erasing = What::Deleting { key: "key".to_owned(), erases: true };
    for (start, end) in [(What::Operating, What::Repaired { records: 1 }), (erasing, What::Deleted)] {
        let begun = || stored(Script::default()).then(start.clone());
        assert!(is_caught(begun().then(end.clone())));
        assert!(!is_caught(begun().then(What::Discarded { id: 1 }).changed(1, Status::Gone).then(end)));
    }
}
