//! Plans in which a deploy changes the settings, so that replicas with different ones run side by side.

use std::time::Duration;

use fastrand::Rng;
use keylane::{Config, rules::cluster::lease};

use crate::{
    fault::{Fault, Kind},
    plan::Plan,
    settings::{config, ms},
};

/// The same plan with a second build that has its own intervals, timeouts and limits, and a slow deploy.
pub(crate) fn with_tuning(mut plan: Plan, dice: &mut Rng) -> Plan {
    let mut tuned = tuned(&plan.config, dice);
    if dice.bool() {
        std::mem::swap(&mut tuned, &mut plan.config);
    }
    plan.tuned = Some(tuned);
    plan.deploy_pause = ms(dice, 0, 8_000);
    // A fault would excuse an eviction.
    if plan.seed.is_multiple_of(2) {
        plan.faults.retain(|fault| fault.kind == Kind::Deploy);
    }
    if plan.faults.iter().all(|fault| fault.kind != Kind::Deploy) {
        plan.faults.push(Fault { at: ms(dice, 500, 3_000), lasts: Duration::ZERO, kind: Kind::Deploy });
        plan.faults.sort_by_key(|fault| fault.at);
    }
    plan.run += plan.deploy_pause;
    plan
}

/// Draws again the settings that may differ between replicas. A heartbeat may outlast the others' stale timeout, and a call
/// their handover timeout.
fn tuned(base: &Config, dice: &mut Rng) -> Config {
    let Config { mut cluster, mut delivery, database, .. } = config(dice);
    let slowdown = [1, 3, 8][dice.usize(..3)];
    cluster.heartbeat_interval *= slowdown;
    cluster.stale_instance_timeout *= slowdown;
    cluster.rebalance_interval *= dice.u32(1..=slowdown);
    cluster.early_takeover = dice.bool();
    delivery.poll_interval *= dice.u32(1..=slowdown.min(3));
    delivery.handler_timeout *= dice.u32(1..=2);
    delivery.claim_lease = 2 * database.call_timeout.max(delivery.poll_interval) + ms(dice, 0, 3_000);
    cluster.handover_timeout =
        lease::longest_hold(delivery.handler_timeout, database.call_timeout, true) + ms(dice, 0, 4_000);
    base.clone().cluster(cluster).delivery(delivery).database(database)
}
