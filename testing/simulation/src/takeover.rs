//! Early takeover: plans in which instances lose their session locks, and what must hold then.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use fastrand::Rng;
use keylane_checker::{Invariant, Violation, What};

use crate::{
    fault::{Fault, Kind},
    node::{Node, Process, lock},
    plan::Plan,
    settings::ms,
    shared::Shared,
};

/// The same plan with a stale timeout under which early takeover applies. Sessions are cut, mostly just as their
/// node becomes unable to notice it or to withdraw its lock. At times all nodes are killed and restarted together.
pub(crate) fn with_early_takeover(mut plan: Plan, dice: &mut Rng) -> Plan {
    plan.config.cluster.stale_instance_timeout = Duration::from_millis(dice.u64(4_500..9_000));
    for _ in 0..dice.usize(..4) {
        let node = dice.usize(..plan.rates.len());
        let at = Duration::from_millis(dice.u64(1_500..plan.run.as_millis() as u64));
        plan.faults.push(Fault { at, lasts: Duration::ZERO, kind: Kind::Cut(node) });
        let whom = Some(node);
        let hindrances =
            [Kind::Outage(whom), Kind::Hang(whom), Kind::Deaf(whom), Kind::Pause(node), Kind::Hang(None)];
        let lasts = Duration::from_millis(dice.u64(500..5_000));
        plan.faults.extend(hindrances.get(dice.usize(..6)).map(|kind| Fault { at, lasts, kind: *kind }));
    }
    if dice.u8(..3) == 0 {
        let (at, lasts) = (plan.run / 2, Duration::from_millis(dice.u64(20..500)));
        plan.faults.extend((0..plan.rates.len()).map(|node| Fault { at, lasts, kind: Kind::Crash(node) }));
    }
    plan.faults.sort_by_key(|fault| fault.at);
    plan
}

/// The same plan with a database that stalls for longer than the short lease, but not for the stale timeout. No lock is
/// lost, so the calls in flight are suspended and then resume.
pub(crate) fn with_stall(mut plan: Plan, dice: &mut Rng) -> Plan {
    plan.config.cluster.stale_instance_timeout = ms(dice, 7_000, 9_000);
    let at = ms(dice, 1_500, plan.run.as_millis() as u64);
    let kind = if dice.bool() { Kind::Hang(None) } else { Kind::Deaf(None) };
    plan.faults.push(Fault { at, lasts: ms(dice, 1_900, 3_000), kind });
    plan.faults.sort_by_key(|fault| fault.at);
    plan.features.slow.push(at - Duration::from_secs(1)..at + Duration::from_secs(2));
    plan.features.cancels = false;
    plan.features.stalls = true;
    plan
}

/// An instance that is evicted early has only suspended calls, unless it was just frozen. This is stricter than the
/// checker, which also excuses an overlap during an outage. `cancels` is whether no handler is suspendable.
pub(crate) fn judge_evictions(world: &Shared, nodes: &[Option<Node>], cancels: bool) {
    for instance in std::mem::take(&mut *lock(&world.evicted_early)) {
        let is_evicted = |node: &&Node| {
            node.process.identity.instance() == instance && node.awake_for > Duration::from_millis(600)
        };
        for Node { process, .. } in nodes.iter().flatten().filter(is_evicted) {
            process.evicted_at.store(world.time.now(), Relaxed);
            let [plain, transactional] = process.calls.each_ref().map(|calls| calls.running() > 0);
            // A sole instance suspends its transactional calls too. `judge_progress` sees that they do not continue.
            if (transactional || plain) && cancels {
                object(world, format!("{instance} was evicted early while it had calls running"));
            } else if transactional || plain {
                process.note(What::Saw { what: "eviction of a suspended call".to_owned() });
            }
        }
    }
}

/// A call that began at this time on the true clock, after this many lapses, continues after a wait.
pub(crate) fn judge_progress(process: &Process, began_at: u64, lapses: u64) {
    if began_at < process.evicted_at.load(Relaxed) {
        object(&process.world, format!("a call of {} continues after an early eviction", process.name));
    } else if lapses < process.lapses.load(Relaxed) {
        process.note(What::Saw { what: "call resumed".to_owned() });
    }
}

fn object(world: &Shared, text: String) {
    world.recorder.object(Violation { invariant: Invariant::Lease, text, excerpt: Vec::new() });
}
