//! Histories of processes whose settings differ.

use keylane_checker::{Expect, Invariant, What};

use crate::script::{Script, caught};

#[test]
fn an_eviction_during_a_lease_needs_a_fault_of_that_instance() {
    let leased = |until| {
        Script::default().joined(&["a", "b"]).then(What::LeaseUntil { instance: "a".to_owned(), until })
    };
    let evicted = |history: Script| {
        let history = history.then(What::Evicted { instance: "a".to_owned() });
        caught(&history, Expect { explains_evictions: true, ..Expect::default() })
    };
    assert_eq!(evicted(leased(100).fault("pause", "b")), Some(Invariant::OneOwner));
    assert_eq!(evicted(leased(100).fault("pause", "a")), None);
    assert_eq!(evicted(leased(3)), None);
}

#[test]
fn each_process_has_its_own_bounds() {
    let bounds = |calls| [("calls".to_owned(), calls)].into();
    for (process, own, is_valid) in [("hand", 9, true), ("hand", 7, false), ("other", 9, false)] {
        let mut history = Script::default()
            .then(What::Limits { bounds: bounds(own), discard_noticed: 0, shutdown_waits: 0 })
            .then(What::Sampled { name: "calls".to_owned(), value: 8 });
        history.0[0].process = process.to_owned();
        assert_eq!(caught(&history, Expect { bounds: bounds(5), ..Expect::default() }).is_none(), is_valid);
    }
}
