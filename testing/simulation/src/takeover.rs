//! Early takeover: plans in which instances lose their session locks, and what must hold then.

use std::time::Duration;

use fastrand::Rng;
use keylane_checker::{Invariant, Violation};

use crate::{
    fault::{Fault, Kind},
    node::{Node, lock},
    plan::Plan,
    shared::Shared,
};

/// The same plan with a stale timeout under which early takeover applies. Sessions are cut, mostly just as their
/// node becomes unable to notice it or to withdraw its lock.
pub(crate) fn with_early_takeover(mut plan: Plan, dice: &mut Rng) -> Plan {
    plan.config.cluster.stale_instance_timeout = Duration::from_millis(dice.u64(4_500..9_000));
    for _ in 0..dice.usize(..4) {
        let node = dice.usize(..plan.rates.len());
        let at = Duration::from_millis(dice.u64(1_500..plan.run.as_millis() as u64));
        plan.faults.push(Fault { at, lasts: Duration::ZERO, kind: Kind::Cut(node) });
        let whom = Some(node);
        let hindrances = [Kind::Outage(whom), Kind::Hang(whom), Kind::Deaf(whom), Kind::Pause(node)];
        let lasts = Duration::from_millis(dice.u64(500..5_000));
        plan.faults.extend(hindrances.get(dice.usize(..5)).map(|kind| Fault { at, lasts, kind: *kind }));
    }
    plan.faults.sort_by_key(|fault| fault.at);
    plan
}

/// An instance that is evicted early has no call running, unless it was just frozen. This is stricter than the
/// checker, which also excuses an overlap during an outage.
pub(crate) fn judge_evictions(world: &Shared, nodes: &[Option<Node>]) {
    for instance in std::mem::take(&mut *lock(&world.evicted_early)) {
        let overlaps = |Node { process, awake_for, .. }: &Node| {
            process.identity.instance() == instance
                && *awake_for > Duration::from_millis(600)
                && process.calls.iter().any(|calls| calls.running() > 0)
        };
        if nodes.iter().flatten().any(overlaps) {
            let text = format!("{instance} was evicted early while it had calls running");
            world.recorder.object(Violation { invariant: Invariant::Lease, text, excerpt: Vec::new() });
        }
    }
}
