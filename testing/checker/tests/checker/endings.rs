//! Histories in which a record fails again and again, and no attempt counts.

use keylane_checker::{End, Expect, Invariant, Judge, Status, What};

use crate::script::Script;

fn stored() -> Script {
    Script::default().scheduled(1).stored(1)
}

fn failing(history: Script, calls: std::ops::Range<u64>, attempt: u32) -> Script {
    calls.fold(history, |history, call| {
        let mut history = history.begin(call, "a", 1, 1);
        if let What::CallBegan { records, .. } = &mut history.0.last_mut().unwrap().what {
            records[0].attempt = attempt;
        }
        history.end(call, End::Failed)
    })
}

fn caught(history: &Script, expect: Expect) -> Option<Invariant> {
    let mut judge = Judge::new(Expect { ownership: false, ..expect });
    history.0.iter().find_map(|event| judge.take(event).err()).map(|violation| violation.invariant)
}

#[test]
fn a_shared_transaction_excuses_only_its_bisection() {
    let shared = || Expect { shared_transactions: ["worker".to_owned()].into(), ..Expect::default() };
    assert_eq!(caught(&failing(stored(), 0..2, 1), Expect::default()), Some(Invariant::Attempts));
    assert_eq!(caught(&failing(stored(), 0..11, 1), shared()), None);
    assert_eq!(caught(&failing(stored(), 0..12, 1), shared()), Some(Invariant::Attempts));
    let retry = |calls| failing(failing(stored(), 0..1, 1), calls, 2);
    assert_eq!(caught(&retry(1..2), shared()), None);
    assert_eq!(caught(&retry(1..3), shared()), Some(Invariant::Attempts), "a retry shares no transaction");
}

#[test]
fn the_first_record_of_a_key_must_end_in_time_whether_or_not_it_is_called() {
    let expect =
        || Expect { breakers: ["worker".to_owned()].into(), ends_within: Some(20), ..Expect::default() };
    let later = |history| {
        (0..30).fold(history, |history: Script, _| history.then(What::Saw { what: "nothing".to_owned() }))
    };
    assert_eq!(caught(&failing(stored(), 0..10, 1), expect()), None);
    assert_eq!(caught(&failing(stored(), 0..11, 1), expect()), Some(Invariant::Outage));
    assert_eq!(caught(&later(stored()), expect()), Some(Invariant::Outage));
    let two = Script::default().scheduled(2).stored(1).stored(2);
    assert_eq!(caught(&later(failing(two, 0..1, 1).changed(1, Status::Failed)), expect()), None);
}

#[test]
fn a_record_may_wait_for_one_turn_of_each_other_but_not_starve() {
    // Record 2 has a key of its own, and becomes due only by its first call, of 15 ns.
    let turn = |history: Script, call: u64| {
        let history = history.begin(call, "a", 2, 1);
        let history = (0..14).fold(history, |it, _| it.then(What::Saw { what: "nothing".to_owned() }));
        history.end(call, End::Unavailable).changed(2, Status::Delayed)
    };
    let verdict = |turns| {
        let mut history = (0..turns).fold(Script::default().scheduled(2).stored(1).stored(2), turn);
        for event in &mut history.0 {
            match &mut event.what {
                What::Scheduling { tx: 2, key, delayed, .. } => (*key, *delayed) = ("other".to_owned(), true),
                What::Stored { id: 2, key, status, .. } => {
                    (*key, *status) = ("other".to_owned(), Status::Delayed)
                }
                What::CallBegan { records, .. } => records[0].key = "other".to_owned(),
                _ => {}
            }
        }
        caught(&history, Expect { ends_within: Some(34), ..Expect::default() })
    };
    assert_eq!([2, 3].map(verdict), [None, Some(Invariant::Outage)]);
}
