//! Histories with erasures and discards.

use keylane_checker::{Expect, Status, What};

use crate::script::Script;

fn stored() -> Script {
    let scheduled = Script::default().joined(&["a"]).claim("a", 1).scheduling(1);
    scheduled.then(What::Committing { tx: 1 }).stored(1).then(What::Committed { tx: 1 })
}

fn erasing(key: &str) -> What {
    What::Deleting { key: key.to_owned(), erases: true }
}

fn deleted(script: Script) -> Script {
    script.then(What::Discarded { id: 1 }).changed(1, Status::Gone)
}

fn objection(script: Script) -> String {
    script
        .judged(Expect { discard_noticed: 1, ..Expect::default() })
        .err()
        .map(|violation| violation.text)
        .unwrap_or_default()
}

#[test]
fn calls_of_deleted_records_stop_in_time() {
    for gone in [|| deleted(stored().then(erasing("key"))), || deleted(stored().changed(1, Status::Delayed))]
    {
        assert_eq!(objection(gone().called(1, "a", 1, 1)), "");
        assert!(objection(gone().then(What::Deleted).called(1, "a", 1, 1)).contains("is called again"));
    }
}

#[test]
fn an_erasure_leaves_other_keys_and_healthy_workers_alone() {
    let other = || stored().called(1, "a", 1, 1).then(erasing("other"));
    let evicted = || What::Evicted { instance: "a".to_owned() };
    assert!(objection(deleted(other())).contains("of another key"));
    assert!(objection(other().called(2, "a", 1, 1)).contains("repeats the call"));
    assert!(objection(other().then(evicted())).contains("evicts"));
    assert!(!objection(other().fault("pause", "a").then(evicted())).contains("evicts"));
}
