//! Histories in which a record fails again and again, and no attempt counts.

use keylane_checker::{End, Expect, Invariant, Status, What};

use crate::script::{Script, caught};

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

fn later(history: Script) -> Script {
    (0..30).fold(history, |history, _| history.then(What::Saw { what: "nothing".to_owned() }))
}

fn with_breaker() -> Expect {
    Expect { breakers: ["worker".to_owned()].into(), ..Expect::default() }
}

#[test]
fn a_handler_must_be_called_while_the_first_record_of_a_key_waits() {
    let expect = || Expect { called_within: Some(20), ..with_breaker() };
    assert_eq!(caught(&failing(stored(), 0..30, 1), expect()), None);
    assert_eq!(caught(&later(failing(stored(), 0..30, 1)), expect()), Some(Invariant::Outage));
    assert_eq!(caught(&later(stored()), expect()), Some(Invariant::Outage));
    let two = Script::default().scheduled(2).stored(1).stored(2);
    assert_eq!(caught(&later(failing(two, 0..1, 1).changed(1, Status::Failed)), expect()), None);
}

#[test]
fn failures_must_count_once_the_first_is_older_than_the_limit() {
    let fails = |history, call, attempts| {
        let by = Some("a".to_owned());
        failing(history, call..call + 1, 1).then(What::Changed {
            id: 1,
            status: Status::Delayed,
            attempts,
            by,
        })
    };
    let verdict = |history| caught(&history, Expect { counts_after: Some(20), ..with_breaker() });
    assert_eq!(verdict(fails(later(fails(stored(), 0, 0)), 1, 0)), Some(Invariant::Outage));
    assert_eq!(verdict(fails(later(fails(stored(), 0, 0)), 1, 1)), None);
    assert_eq!(verdict(fails(fails(later(stored()), 0, 0), 1, 0)), None, "it was only queued");
}

#[test]
fn a_lapse_excuses_only_an_ordinary_failure_of_a_call_that_it_has_suspended() {
    let lapse = |instance: &str| What::LeaseLapsed { instance: instance.to_owned() };
    let repeated = |history: Script| caught(&history.begin(9, "a", 1, 1), Expect::default());
    let during = |instance, end| stored().begin(1, "a", 1, 1).then(lapse(instance)).end(1, end);
    assert_eq!(repeated(during("a", End::Failed)), None);
    assert_eq!(repeated(during("a", End::Permanent)), Some(Invariant::Attempts));
    assert_eq!(repeated(during("b", End::Failed)), Some(Invariant::Attempts));
    assert_eq!(repeated(failing(during("a", End::Failed), 2..3, 1)), Some(Invariant::Attempts));
}

#[test]
fn deploys_delay_a_takeover_only_if_no_instance_outlasts_them() {
    let deploys = |history: Script| {
        (0..15)
            .map(|number| format!("new-{number}"))
            .fold(history, |history, instance| history.joined(&[&instance]).then(What::Left { instance }))
    };
    let verdict = |history| caught(&history, Expect { called_within: Some(20), ..with_breaker() });
    let owned = || stored().joined(&["a"]).claim("a", 1);
    let crashed = || owned().fault("crash", "a");
    assert_eq!(verdict(deploys(crashed())), None);
    assert_eq!(verdict(later(deploys(crashed()).joined(&["b"]))), Some(Invariant::Outage));
    assert_eq!(verdict(deploys(crashed().joined(&["b"]))), Some(Invariant::Outage));
    assert_eq!(verdict(deploys(owned())), Some(Invariant::Outage));
    let evicted = crashed().then(What::Evicted { instance: "a".to_owned() });
    assert_eq!(verdict(deploys(evicted)), Some(Invariant::Outage));
}
