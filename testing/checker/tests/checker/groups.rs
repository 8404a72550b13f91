//! Handlers of a group share one lane per key.

use keylane_checker::{Backoff, CallKind, Called, End, Expect, Invariant, Status, What};
use uuid::Uuid;

use crate::script::{Script, caught, processes};

/// The id, event and handler of a record.
type Row = (i64, u64, &'static str);

const PLACED: Row = (1, 1, "placed");
const PAID: Row = (2, 2, "paid");

impl Script {
    fn event_for(self, tx: u64, handlers: &[&str]) -> Self {
        let handlers = handlers.iter().map(|handler| (*handler).to_owned()).collect();
        let (event, key) = (Uuid::from_u128(tx.into()), "key".to_owned());
        self.then(What::Scheduling { call: tx, tx, event, key, handlers, delayed: false })
    }

    fn row(self, (id, event, handler): Row) -> Self {
        let (event, handler, key) = (Uuid::from_u128(event.into()), handler.to_owned(), "key".to_owned());
        self.then(What::Stored { id, event, handler, key, partition: 7, status: Status::Pending })
    }

    fn attempt(self, call: u64, (id, event, handler): Row, attempt: u32) -> Self {
        let (event, handler, key) = (Uuid::from_u128(event.into()), handler.to_owned(), "key".to_owned());
        let records = vec![Called { id, event, handler, key, partition: 7, generation: 1, attempt }];
        self.then(What::CallBegan { call, instance: "a".to_owned(), kind: CallKind::Single, records })
    }

    fn succeeds(self, call: u64, row: Row) -> Self {
        self.attempt(call, row, 1).end(call, End::Ok)
    }

    fn settles(self, id: i64) -> Self {
        self.then(What::Changed { id, status: Status::Gone, attempts: 0, by: Some("a".to_owned()) })
    }

    fn violates(self, expect: Expect) -> Option<Invariant> {
        self.judged(expect).err().map(|violation| violation.invariant)
    }
}

fn grouped(expect: Expect) -> Expect {
    let groups = ["placed", "paid"].map(|handler| (handler.to_owned(), "orders".to_owned())).into();
    Expect { groups, ..expect }
}

fn two_events() -> Script {
    Script::default().event_for(1, &["placed"]).committed(1).event_for(2, &["paid"]).committed(2)
}

/// The history is valid for independent handlers, and violates this invariant in a group.
#[track_caller]
fn only_a_group_violates(invariant: Invariant, history: Script) {
    assert_eq!(Script(history.0.clone()).violates(processes()), None);
    assert_eq!(history.violates(grouped(processes())), Some(invariant));
}

#[test]
fn members_are_called_in_the_order_of_their_events() {
    assert_eq!(two_events().succeeds(1, PLACED).succeeds(2, PAID).violates(grouped(processes())), None);
    only_a_group_violates(Invariant::FirstAttempts, two_events().succeeds(1, PAID).succeeds(2, PLACED));
}

#[test]
fn calls_of_members_do_not_overlap_even_if_their_events_have_no_order() {
    let crossed =
        Script::default().event_for(1, &["placed"]).event_for(2, &["paid"]).committed(1).committed(2);
    only_a_group_violates(
        Invariant::StopOnFailure,
        crossed.attempt(1, PLACED, 1).succeeds(2, PAID).end(1, End::Ok),
    );
}

#[test]
fn a_failure_of_one_member_blocks_the_others() {
    let failed = two_events().attempt(1, PLACED, 1).end(1, End::Failed);
    only_a_group_violates(
        Invariant::StopOnFailure,
        failed.succeeds(2, PAID).attempt(3, PLACED, 2).end(3, End::Ok),
    );
}

#[test]
fn each_member_has_its_own_backoff() {
    for (slow, expected) in [("paid", None), ("placed", Some(Invariant::RetryTiming))] {
        let retried =
            two_events().attempt(1, PLACED, 1).end(1, End::Failed).attempt(2, PLACED, 2).end(2, End::Ok);
        let backoff = [(slow.to_owned(), Backoff { least: vec![100], most: Vec::new() })].into();
        assert_eq!(retried.succeeds(3, PAID).violates(grouped(Expect { backoff, ..processes() })), expected);
    }
}

#[test]
fn members_for_one_event_run_in_order_and_are_retried_separately() {
    let second: Row = (2, 1, "paid");
    let event = || Script::default().event_for(1, &["placed", "paid"]).committed(1);
    only_a_group_violates(Invariant::FirstAttempts, event().succeeds(1, second).succeeds(2, PLACED));
    let failed = || event().succeeds(1, PLACED).attempt(2, second, 1).end(2, End::Failed);
    assert_eq!(failed().attempt(3, second, 2).end(3, End::Ok).violates(grouped(processes())), None);
    assert_eq!(failed().succeeds(3, PLACED).violates(grouped(processes())), Some(Invariant::Replays));
}

#[test]
fn a_handler_with_the_name_of_a_group_is_not_a_member() {
    let both =
        Script::default().event_for(1, &["placed"]).committed(1).event_for(2, &["orders"]).committed(2);
    assert_eq!(both.succeeds(1, (2, 2, "orders")).succeeds(2, PLACED).violates(grouped(processes())), None);
}

#[test]
fn rows_go_to_their_own_member_and_are_settled_in_order() {
    let rows = || grouped(Expect { ownership: false, ..Expect::default() });
    let stored = || two_events().row(PLACED).row(PAID);
    let called = || stored().succeeds(1, PLACED).succeeds(2, PAID);
    assert_eq!(called().settles(1).settles(2).violates(rows()), None);
    assert_eq!(called().settles(2).settles(1).violates(rows()), Some(Invariant::Outcomes));
    assert_eq!(stored().succeeds(1, (1, 1, "paid")).violates(rows()), Some(Invariant::NoGhost));
}

#[test]
fn a_due_record_waits_for_older_ones_and_newer_ones_do_not_wait_for_it() {
    let history = |delayed: u64| {
        let mut script = two_events();
        for event in &mut script.0 {
            if let What::Scheduling { tx, delayed: is_delayed, .. } = &mut event.what {
                *is_delayed = *tx == delayed;
            }
        }
        script.succeeds(1, PAID).succeeds(2, PLACED)
    };
    only_a_group_violates(Invariant::FirstAttempts, history(2));
    assert_eq!(history(1).violates(grouped(processes())), None);
}

#[test]
fn deleted_records_overlap_only_if_they_predate_their_group() {
    let stored = |history: Script| {
        [PLACED, PAID].into_iter().fold(history, |history, row @ (id, tx, handler)| {
            let history = history.event_for(tx, &[handler]).then(What::Committing { tx });
            history.row(row).then(What::Committed { tx }).changed(id, Status::Delayed)
        })
    };
    let overlap = |history: Script| {
        let discard = |history: Script, id| history.then(What::Discarded { id }).changed(id, Status::Gone);
        let history = [1, 2].into_iter().fold(history, discard).attempt(1, PAID, 1).attempt(2, PLACED, 1);
        caught(&history, grouped(Expect { adopts_groups: true, discard_noticed: 10, ..Expect::default() }))
    };
    assert_eq!(overlap(stored(Script::default().then(What::RolledOut))), Some(Invariant::StopOnFailure));
    assert_eq!(overlap(stored(Script::default()).then(What::RolledOut)), None);
}

#[test]
fn a_new_record_overlaps_only_another_members_deleted_record_that_predates_the_group() {
    let stored = |history: Script, row @ (_, tx, handler): Row| {
        history.event_for(tx, &[handler]).then(What::Committing { tx }).row(row).then(What::Committed { tx })
    };
    let erased = |history: Script| {
        let history = history.then(What::Deleting { key: "key".to_owned(), erases: true });
        history.then(What::Discarded { id: 1 }).changed(1, Status::Gone)
    };
    let judged =
        |history: Script| caught(&history, grouped(Expect { adopts_groups: true, ..Expect::default() }));
    let beside =
        |history: Script, new| judged(stored(erased(history.attempt(1, PLACED, 1)), new).attempt(2, new, 1));
    let old = || stored(Script::default(), PLACED).then(What::RolledOut);
    assert_eq!(beside(old(), PAID), None);

    let rejected = Some(Invariant::StopOnFailure);
    assert_eq!(beside(old(), (2, 2, "placed")), rejected, "the same member");
    assert_eq!(
        beside(stored(Script::default().then(What::RolledOut), PLACED), PAID),
        rejected,
        "already grouped"
    );
    let late = stored(erased(old()), PAID).attempt(1, PAID, 1).attempt(2, PLACED, 1);
    assert_eq!(judged(late), rejected, "the call in flight is of the new record");
}

#[test]
fn a_member_is_overtaken_only_after_no_worker_has_had_it_for_thirty_seconds() {
    let overtaken_after = |seconds: u64, canary_until: Option<u64>| {
        let mut history = two_events()
            .row(PLACED)
            .row(PAID)
            .then(What::Lacks { handlers: ["placed".to_owned()].into(), outside: [].into() });
        if let Some(until) = canary_until {
            history = history.then(What::LeaseUntil { instance: "b".to_owned(), until: u64::MAX });
            let renewal = history.0.last_mut().unwrap();
            (renewal.process, renewal.at) = ("canary".to_owned(), until * 1_000_000_000);
        }
        history = history.attempt(1, PAID, 1);
        history.0.last_mut().unwrap().at = seconds * 1_000_000_000;
        caught(&history, grouped(Expect { ownership: false, ..Expect::default() }))
            == Some(Invariant::FirstAttempts)
    };
    assert!(overtaken_after(25, None) && !overtaken_after(31, None));
    assert!(overtaken_after(31, Some(10)) && !overtaken_after(41, Some(10)));
}
