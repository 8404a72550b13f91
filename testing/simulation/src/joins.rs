//! Plans in which replicas join beside long calls. Nothing fails in them, so their waits have tight bounds.

use std::time::Duration;

use fastrand::Rng;
use keylane::{DeliveryConfig, rules::cluster::lease};
use keylane_checker::{End, Joins};

use crate::{
    client::USUAL,
    fate::Fate,
    fault::{Fault, Kind},
    plan::{Form, Plan},
    settings::ms,
};

const SLOW: &str = "handler-0";
const TIMEOUT: Duration = Duration::from_secs(8);

/// Whether the plan has several replicas, and several independent handlers in both builds.
pub(crate) fn suits(plan: &Plan) -> bool {
    let are_independent =
        plan.handlers.len() > 1 && plan.handlers.iter().all(|handler| handler.group.is_none());
    !plan.is_claimed() && plan.rates.len() > 1 && are_independent && plan.has_equal_builds()
}

pub(crate) fn with_joins(mut plan: Plan, dice: &mut Rng) -> Plan {
    (plan.features.joins, plan.rests, plan.habits.unreadable, plan.latency) = (true, false, false, USUAL);
    (plan.run, plan.writers, plan.pause, plan.keys) =
        (4 * TIMEOUT, 1, ms(dice, 1_500, 3_000), dice.usize(3..12));
    let leaves =
        |node| Fault { at: ms(dice, 0, 500), lasts: ms(dice, 3_000, 12_000), kind: Kind::Leave(node) };
    plan.faults = (1..plan.rates.len()).map(leaves).collect();
    plan.faults.sort_by_key(|fault| fault.at);
    plan.handlers[0].form = Form::Single;
    plan.handlers.iter_mut().for_each(|handler| handler.concurrency = None);
    let config = &mut plan.config;
    config.delivery = DeliveryConfig::default().poll_interval(ms(dice, 80, 400)).handler_timeout(TIMEOUT);
    (config.cluster.rebalance_interval, config.cluster.graceful_shutdown_timeout) =
        (ms(dice, 100, 500), 2 * TIMEOUT);
    // The second join may come just before the first handover ends.
    config.cluster.handover_timeout =
        lease::longest_hold(TIMEOUT, config.database.call_timeout, true) + 2 * TIMEOUT;
    plan
}

/// Until the faults are over, half of the slow handler's calls take seconds.
pub(crate) fn fate(seed: u64, handler: &str, is_settling: bool) -> Fate {
    let dice = &mut Rng::with_seed(seed);
    let takes =
        if handler == SLOW && !is_settling && dice.bool() { ms(dice, 2_000, 7_000) } else { ms(dice, 0, 3) };
    Fate { takes, end: End::Ok, drop_panics: false, text_panics: false, stray: None }
}

/// A handover waits for at most two long calls, which is well within its timeout.
pub(crate) fn bounds() -> Joins {
    let wait = Duration::from_millis(2_500);
    Joins { slow: SLOW.to_owned(), wait: wait.as_nanos() as u64, handover: (2 * TIMEOUT).as_nanos() as u64 }
}
