//! Plans in which replicas join beside long calls. In most of them nothing fails, so their waits have tight bounds.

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
    // Delayed events fail during a handover, while newer records of their keys are pending.
    if has_failures(plan.seed) {
        (plan.features.usual_delay, plan.pause) = (Some(ms(dice, 1, 20)), ms(dice, 100, 400));
    }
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

/// Such a plan is judged as any other with retries.
pub(crate) fn has_failures(seed: u64) -> bool {
    seed % 16 == 13
}

/// Until the faults are over, half of the slow handler's calls take seconds. They then fail if they `may_fail`.
pub(crate) fn fate(seed: u64, handler: &str, is_settling: bool, may_fail: bool) -> Fate {
    let dice = &mut Rng::with_seed(seed);
    let is_long = handler == SLOW && !is_settling && dice.bool();
    let takes = if is_long { ms(dice, 2_000, 7_000) } else { ms(dice, 0, 3) };
    let end = if is_long && may_fail { End::Failed } else { End::Ok };
    Fate { takes, end, drop_panics: false, text_panics: false, stray: None }
}

/// A handover waits for at most two long calls, which is well within its timeout.
pub(crate) fn bounds() -> Joins {
    let wait = Duration::from_millis(2_500);
    Joins { slow: SLOW.to_owned(), wait: wait.as_nanos() as u64, handover: (2 * TIMEOUT).as_nanos() as u64 }
}
