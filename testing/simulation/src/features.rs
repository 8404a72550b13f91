//! The features that a seed switches on, so that each meets the others and the faults.

use std::{ops::Range, time::Duration};

use fastrand::Rng;
use keylane::{CircuitBreaker, Completed, OrderLevel, handler::Rate};

use crate::{
    fault::{Fault, Kind},
    incidents::Incident,
    outage::{Outage, outages, outlasting, quiet},
    plan::{Form, Plan},
    tenants::Tenants,
};

/// What the second build appends to the id of a handler that it renames.
pub(crate) const RENAMED: &str = ".renamed";

/// The features of a plan besides those of its handlers and settings.
#[derive(Clone, Debug, Default)]
pub(crate) struct Features {
    /// Whether only the second build has the group.
    pub(crate) adopts: bool,
    /// Whether the builder puts all handlers into the group, also those that a build lacks.
    pub(crate) one_group: bool,
    /// Whether the members of the group make no choice, and so are in the default group.
    pub(crate) default_group: bool,
    /// Whether no policy chooses a number of retries.
    pub(crate) late_retries: bool,
    /// Whether the second build gives the first handler another id, and the operator retires the former one.
    pub(crate) renames: bool,
    pub(crate) deadlines: bool,
    /// Whether the operator erases keys, and discards their waiting records.
    pub(crate) deletes: bool,
    /// Whether it is a plan of [`joins`](crate::joins), which has no other features.
    pub(crate) joins: bool,
    /// The one thing that goes wrong in a plan of [`incidents`](crate::incidents), which has no other features either.
    pub(crate) incident: Option<Incident>,
    pub(crate) pauses: bool,
    /// Whether the operator retires handlers that still have records and workers.
    pub(crate) retires: bool,
    pub(crate) replays: bool,
    /// Whether a lapse of the short lease cancels all calls instead of suspending them.
    pub(crate) cancels: bool,
    /// Whether handlers tell their circuit breakers the destination of each call.
    pub(crate) names_destinations: bool,
    /// Whether a hook wraps every call.
    pub(crate) hooks: bool,
    /// Whether producers wait for `settled` after their commits.
    pub(crate) waits: bool,
    /// The delay of half of the events. Equal delays oblige the delayed events of a key to keep their order.
    pub(crate) usual_delay: Option<Duration>,
    pub(crate) outages: Vec<Outage>,
    /// The longest time without a call of a handler whose records wait, if an outage outlasts `max_unavailable`.
    pub(crate) called_within: Option<Duration>,
    /// When single calls take most of their timeout, so that some are in flight as the short lease lapses.
    pub(crate) slow: Vec<Range<Duration>>,
    /// Whether the plan has a [stall](crate::takeover::with_stall), in which some calls of the other kinds are slow too.
    pub(crate) stalls: bool,
    pub(crate) tenants: Option<Tenants>,
    /// The period of the event that all workers declare.
    pub(crate) period: Option<Duration>,
}

/// The same plan with a random subset of the features.
pub(crate) fn with_features(mut plan: Plan, dice: &mut Rng) -> Plan {
    let has_breakers = dice.bool();
    let is_long = plan.faults.iter().any(|fault| matches!(fault.kind, Kind::Sick(..)));
    if has_breakers && dice.u8(..8) == 0 && !is_long {
        plan = quiet(plan, dice);
    }
    let mut one_of = |count: u8| dice.u8(..count) == 0;
    let grouped = plan.handlers.iter().filter(|handler| handler.group.is_some()).count();
    let is_kept = plan.config.retention.completed != Completed::Delete;
    let cuts = plan.faults.iter().filter(|fault| matches!(fault.kind, Kind::Cut(_)));
    plan.features = Features {
        adopts: one_of(2) && grouped > 0,
        one_group: one_of(2) && grouped == plan.handlers.len(),
        default_group: false,
        late_retries: false,
        renames: one_of(5),
        deadlines: one_of(4),
        deletes: plan.seed.is_multiple_of(3),
        joins: false,
        incident: None,
        pauses: one_of(3),
        retires: one_of(5),
        // A replay does not lock keys, so the ids of its records need not follow the commits of producers.
        replays: one_of(2) && is_kept && plan.config.schedule.order != OrderLevel::Strict,
        cancels: one_of(3),
        names_destinations: one_of(3),
        hooks: one_of(3),
        waits: one_of(3),
        usual_delay: one_of(3).then_some(plan.config.delivery.poll_interval),
        outages: Vec::new(),
        called_within: None,
        stalls: false,
        tenants: None,
        period: None,
        slow: cuts.map(|cut| cut.at - Duration::from_secs(1)..cut.at + Duration::from_secs(2)).collect(),
    };
    let has_rates = one_of(4);
    if one_of(3) {
        plan.keys = dice.usize(9..200);
    }
    for (number, handler) in plan.handlers.iter_mut().enumerate() {
        handler.rate = (has_rates && dice.bool()).then(|| Rate::per_second(dice.u32(15..200)));
        let may_share = handler.form == Form::Transactional && handler.rate.is_none();
        handler.shared_transaction = (may_share && dice.bool()).then(|| dice.usize(2..20));
        handler.breaker = (has_breakers && dice.u8(..4) > 0).then(|| breaker(dice));
        if plan.features.one_group && number > 0 {
            handler.builds = [(true, true), (true, false), (false, true)][dice.usize(..3)];
        }
    }
    if has_breakers {
        plan.features.outages = outages(&plan, dice);
        plan.config.retry.max_retries = plan.config.retry.max_retries.min(dice.u32(..8));
    }
    if plan.features.adopts || plan.features.renames {
        // These promise nothing across a rollback, and need traffic after the rollout.
        let at = Duration::from_millis(dice.u64(1_000..plan.run.as_millis() as u64 / 2 + 500));
        plan.faults.retain(|fault| fault.kind != Kind::Deploy);
        plan.faults.push(Fault { at, lasts: Duration::ZERO, kind: Kind::Deploy });
        plan.faults.sort_by_key(|fault| fault.at);
        plan.run += Duration::from_secs(3);
    }
    if has_breakers && dice.u8(..8) == 0 { outlasting(plan, dice) } else { plan }
}

fn breaker(dice: &mut Rng) -> CircuitBreaker {
    let first = Duration::from_millis(dice.u64(10..200));
    let breaker = CircuitBreaker::default().keys([2_usize, 3, 10][dice.usize(..3)]).probe_interval(first);
    breaker.max_probe_interval(first * 3).ramp_up(Duration::from_millis(dice.u64(..1_000)))
}

/// The id by which the history knows a handler in both builds.
pub(crate) fn first_id(handler: &str) -> &str {
    handler.strip_suffix(RENAMED).unwrap_or(handler)
}
