//! The states of a circuit with the default settings.

use super::*;

fn second(at: u64) -> Duration {
    Duration::from_secs(at)
}

fn circuit(retry: &RetryPolicy) -> Circuit {
    Circuit::new(CircuitBreaker::default(), retry)
}

/// Fails new keys until the circuit opens. Returns how many it took.
fn open(circuit: &mut Circuit, at: u64) -> u64 {
    (1..).find(|key| circuit.failed((0, *key), None, second(at)) == Verdict::Opens).unwrap()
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
    let mut circuit = circuit(&RetryPolicy::default());
    for _ in 0..100 {
        (0..9).for_each(|key| assert_eq!(circuit.failed((0, key), None, second(0)), Verdict::Counts));
    }
    circuit.succeeded(1, second(0));
    assert!(circuit.is_clean());
    assert_eq!(open(&mut circuit, 0), 10);
    assert_eq!(circuit.failed((7, 7), None, second(0)), Verdict::Spared, "a call that was in flight");
}

#[test]
fn probes_come_from_each_place_at_growing_intervals() {
    let (mut circuit, mut now, mut probes) = (circuit(&RetryPolicy::default()), 0, Vec::new());
    open(&mut circuit, now);
    for id in 1..=6 {
        probes.push(probe(&mut circuit, id, now));
        now = probes[probes.len() - 1].0;
        assert_eq!(circuit.failed((id, 0), None, second(now)), Verdict::Spared);
    }
    let (times, places): (Vec<_>, Vec<_>) = probes.into_iter().unzip();
    assert_eq!((times, places), (vec![1, 3, 7, 15, 25, 35], [PLACES, PLACES].concat()));
    assert_eq!(circuit.seek(second(45)).unwrap().1, [6, 5, 4, 3, 2, 1, 0], "these are avoided");
}

#[test]
fn a_recovery_ramps_up_linearly() {
    let mut circuit = circuit(&RetryPolicy::default());
    open(&mut circuit, 0);
    probe(&mut circuit, 1, 0);
    circuit.succeeded(1, second(1));
    let limits = [1, 6, 10, 11].map(|at| circuit.ramp_limit(101, second(at)));
    assert_eq!(limits, [Some(1), Some(51), Some(91), None]);
    assert!(circuit.advance(second(10)).is_some() && !circuit.is_at_rest());
    assert!(circuit.advance(second(11)).is_none() && circuit.is_at_rest());
}

#[test]
fn false_alarms_raise_the_threshold_for_a_minute() {
    let mut circuit = circuit(&RetryPolicy::default());
    let thresholds = [0, 1, 2, 70].map(|at| {
        let keys = open(&mut circuit, at);
        circuit.succeeded(1, second(at));
        assert!(circuit.is_at_rest(), "a call that was in flight starts no ramp");
        keys
    });
    assert_eq!(thresholds, [10, 40, 160, 10]);
}

#[test]
fn failures_count_again_after_max_unavailable() {
    let mut patient = circuit(&RetryPolicy::default().max_unavailable(second(30)));
    open(&mut patient, 0);
    patient.advance(second(29));
    assert!(patient.is_open());
    patient.advance(second(30));
    assert_eq!(patient.failed((1, 1), None, second(30)), Verdict::Exhausted);
    assert_eq!((patient.is_open(), patient.outage_since()), (false, Some(second(0))));
    assert_eq!(patient.advance(second(170)), None);
    assert_eq!(patient.outage_since(), None, "nothing is left that fails");

    let mut never = circuit(&RetryPolicy::default().max_unavailable(Duration::ZERO));
    assert!((0..100).all(|key| never.failed((0, key), None, second(0)) == Verdict::Counts));
}

#[test]
fn it_closes_when_nothing_is_left_to_probe() {
    let (mut circuit, mut now) = (circuit(&RetryPolicy::default()), Duration::ZERO);
    open(&mut circuit, 0);
    while circuit.is_open() {
        now = circuit.advance(now).unwrap();
        circuit.seek(now).unwrap();
        circuit.found(None, now);
    }
    assert_eq!(now, second(20));
}
