//! The states of a circuit with the default settings.

use std::sync::LazyLock;

use super::*;

static POLICY: LazyLock<RetryPolicy> = LazyLock::new(RetryPolicy::default);

fn second(at: u64) -> Duration {
    Duration::from_secs(at)
}

fn circuit() -> Circuit {
    Circuit::new(CircuitBreaker::default())
}

/// A failure of the record with this id, which has a key of its own.
fn call(id: RecordId) -> FailedCall<'static> {
    FailedCall {
        id,
        key: id.cast_unsigned(),
        retry_after: None,
        is_pacing: false,
        policy: &POLICY,
        waited: Duration::ZERO,
    }
}

/// Fails new keys until the circuit opens, and finds no newer record. Returns how many it took.
fn open_by(circuit: &mut Circuit, like: FailedCall<'_>, at: Duration) -> Option<RecordId> {
    let opens = |id: &RecordId| {
        circuit.failed(FailedCall { id: *id, key: id.cast_unsigned(), ..like }, true, at);
        circuit.stops_calls()
    };
    let keys = (1..100).find(opens)?;
    assert_eq!(circuit.seek(at).unwrap().0, Place::After(keys));
    circuit.found(None, at);
    Some(keys)
}

fn open(circuit: &mut Circuit, at: u64) -> Option<RecordId> {
    open_by(circuit, call(0), second(at))
}

/// Waits for the next probe and finds this record. Returns the time and the place.
fn probe(circuit: &mut Circuit, id: RecordId, now: u64) -> (u64, Place) {
    let at = circuit.advance(second(now)).unwrap();
    assert_eq!(circuit.seek(at - Duration::from_millis(1)), None);
    let (place, _) = circuit.seek(at).unwrap();
    circuit.found(Some(id), at);
    (at.as_secs(), place)
}

#[test]
fn only_distinct_keys_without_a_success_between_them_open_it() {
    let mut circuit = circuit();
    for _ in 0..100 {
        (0..9).for_each(|id| circuit.failed(call(id), true, second(0)));
    }
    (9..99).for_each(|id| circuit.failed(call(id), false, second(0)));
    assert!(!circuit.stops_calls());
    circuit.succeeded(second(0), second(0));
    assert!(circuit.is_clean());
    assert_eq!(open(&mut circuit, 0), Some(10));
}

#[test]
fn probes_come_from_each_place_at_growing_intervals() {
    let (mut circuit, mut now, mut probes) = (circuit(), 0, Vec::new());
    open(&mut circuit, now);
    for id in 1..=6 {
        probes.push(probe(&mut circuit, id, now));
        now = probes[probes.len() - 1].0;
        circuit.failed(call(id), true, second(now));
    }
    let (times, places): (Vec<_>, Vec<_>) = probes.into_iter().unzip();
    assert_eq!((times, places), (vec![1, 3, 7, 15, 25, 35], [PLACES, PLACES].concat()));
    assert_eq!(circuit.seek(second(45)).unwrap().1, [6, 5, 4, 3, 2, 1], "these are avoided");
}

#[test]
fn new_records_probe_one_at_a_time_and_ten_a_second() {
    let (mut circuit, at) = (circuit(), Duration::from_millis);
    open(&mut circuit, 0);
    assert!(!circuit.wants_probe(at(500)), "nothing was committed");
    circuit.expect_arrivals();
    assert_eq!(circuit.seek(at(500)).unwrap().0, Place::After(10));
    circuit.found(Some(70), at(500));
    circuit.expect_arrivals();
    assert!(!circuit.wants_probe(at(700)), "one is in flight");
    circuit.failed(call(70), true, at(700));
    assert_eq!(circuit.advance(at(700)), Some(at(800)));
    assert_eq!(circuit.seek(at(800)), Some((Place::After(10), vec![70])), "it may hide another");
    circuit.found(None, at(800));
    circuit.expect_arrivals();
    assert_eq!(circuit.seek(at(900)), Some((Place::After(70), vec![])));
}

#[test]
fn a_circuit_that_does_not_search_admits_the_same_probes() {
    let (mut circuit, timeout) = (circuit(), (second(30), second(0)));
    open(&mut circuit, 0);
    let admitted = [1, 2, 11, 12, 1].map(|id| circuit.admit(id, timeout, second(4)));
    assert_eq!(admitted, [Ok(()), Err(second(4)), Ok(()), Err(second(4)), Ok(())]);
    assert_eq!(circuit.admit(2, timeout, second(33)), Err(second(10)));
    assert_eq!(circuit.admit(2, timeout, second(34)), Ok(()), "the first probe is lost");
    assert_eq!(circuit.admit(3, (second(30), POLICY.max_unavailable), second(34)), Ok(()), "it is overdue");
}

#[test]
fn a_recovery_ramps_up_linearly() {
    let mut circuit = circuit();
    open(&mut circuit, 0);
    probe(&mut circuit, 1, 0);
    circuit.failed(call(1), true, second(1));
    circuit.succeeded(second(1), second(1));
    let limits = [1, 6, 10, 11].map(|at| circuit.ramp_limit(101, second(at)));
    assert_eq!(limits, [Some(1), Some(51), Some(91), None]);
    assert!(circuit.advance(second(10)).is_some() && !circuit.is_at_rest());
    assert!(circuit.advance(second(11)).is_none() && circuit.is_at_rest());
}

#[test]
fn only_a_new_call_closes_it_and_then_for_at_least_an_interval() {
    let mut circuit = circuit();
    open(&mut circuit, 5);
    circuit.succeeded(second(4), second(6));
    assert!(circuit.stops_calls());
    circuit.succeeded(second(6), second(6));
    assert!(circuit.is_at_rest(), "no probe has failed, so there is no ramp");
    assert_eq!([open(&mut circuit, 6), open(&mut circuit, 7)], [None, Some(1)]);
}

#[test]
fn an_announced_delay_is_no_outage_yet() {
    for (is_pacing, quiet_until) in [(false, 4), (true, 299)] {
        let (mut circuit, announced) =
            (circuit(), FailedCall { retry_after: Some(second(5)), is_pacing, ..call(1) });
        open_by(&mut circuit, announced, second(0));
        let outages = [quiet_until, quiet_until + 1].map(|at| {
            circuit.failed(announced, true, second(at));
            circuit.outage_since()
        });
        assert_eq!(outages, [None, Some(second(0))]);
    }
}

#[test]
fn it_lets_calls_through_while_records_are_overdue() {
    let (mut patient, policy) = (circuit(), RetryPolicy::default().max_unavailable(second(30)));
    let call = FailedCall { policy: &policy, ..call(1) };
    open_by(&mut patient, call, second(0));
    patient.advance(second(29));
    assert!(patient.stops_calls());
    patient.advance(second(30));
    patient.failed(FailedCall { waited: second(30), ..call }, true, second(30));
    assert_eq!((patient.stops_calls(), patient.outage_since()), (false, Some(second(0))));
    assert_eq!(patient.advance(second(30)), Some(second(100)));
    patient.advance(second(100));
    assert!(patient.stops_calls(), "no record has been overdue since");

    let never = RetryPolicy::default().max_unavailable(Duration::ZERO);
    assert_eq!(open_by(&mut circuit(), FailedCall { policy: &never, ..call }, second(0)), None);
}

#[test]
fn it_closes_when_nothing_is_left_to_probe() {
    let (mut circuit, mut now) = (circuit(), Duration::ZERO);
    open(&mut circuit, 0);
    while circuit.stops_calls() {
        now = circuit.advance(now).unwrap();
        circuit.seek(now).unwrap();
        circuit.found(None, now);
    }
    assert_eq!(now, second(20));
}

#[test]
fn an_overdue_record_lifts_it_only_at_its_own_limit() {
    let (mut circuit, limit) = (circuit(), POLICY.max_unavailable);
    open_by(&mut circuit, FailedCall { waited: limit * 2, ..call(0) }, second(50));
    for (age, stops_calls) in [(limit - second(1), true), (limit, false)] {
        circuit.advance(second(50) + age);
        assert_eq!((circuit.stops_calls(), circuit.held_for(second(50) + age)), (stops_calls, age));
    }
}

#[test]
fn failed_searches_avoid_a_probed_record_for_two_of_the_longest_intervals() {
    let mut circuit = circuit();
    open(&mut circuit, 0);
    let (at, _) = probe(&mut circuit, 1, 0);
    circuit.failed(call(1), true, second(at));
    let avoids = |after: &u64| {
        let (_, avoided) = circuit.seek(second(at + after)).unwrap();
        circuit.inconclusive(None, second(at + after));
        avoided == [1]
    };
    assert_eq!((2..60).take_while(avoids).last(), Some(20));
}

/// Each of them may be bad, and no sound record is sought until the interval after its probe has passed.
#[test]
fn failed_searches_forget_one_probed_record_at_a_time() {
    let mut circuit = circuit();
    open(&mut circuit, 0);
    let mut at = 0;
    for id in 1..=3 {
        (at, _) = probe(&mut circuit, id, at);
        circuit.failed(call(id), true, second(at));
    }
    let search = |after: u64| {
        let (_, avoided) = circuit.seek(second(at + after)).unwrap();
        circuit.inconclusive(None, second(at + after));
        avoided
    };
    assert_eq!([20, 21, 22, 23].map(search), [vec![3, 2, 1], vec![3, 2], vec![3], vec![]]);
}

#[test]
fn a_substitute_comes_from_the_place_of_its_search_and_was_not_probed_lately() {
    let mut circuit = circuit();
    open(&mut circuit, 0);
    let callable = || Vec::from_iter(101..=110);
    assert_eq!(circuit.substitute(callable(), 0.5), None, "no search is in flight");
    let chosen = [10, 20, 30, 40].map(|at| {
        circuit.seek(second(at)).unwrap();
        let id = circuit.substitute(callable(), 0.5).unwrap();
        circuit.found(Some(id), second(at));
        circuit.failed(call(id), true, second(at));
        id
    });
    assert_eq!(chosen, [110, 101, 106, 109]);
}
