//! Plans with a periodic event, a shared rate or a rate for each account, and what must hold then. They are judged on the model only.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use fastrand::Rng;
use keylane::{OutboxBuilder, Periodic, Tick, handler::Rate};
use keylane_checker::{Invariant, Violation, What};

use crate::{
    backend::Backend,
    features::first_id,
    node::lock,
    plan::{Form, HandlerPlan, Plan},
    settings::ms,
    shared::Shared,
    told::{Moved, Writing},
};

const SECOND: Duration = Duration::from_secs(1);
/// The divisor of a lowered limit.
const LOWERED_BY: u32 = 5;
/// The longest pause of a worker after a failed statement, on a slow clock, and the time to rejoin.
const RECOVERS_WITHIN: Duration = Duration::from_secs(7);

/// The wall clock of the database as the world begins. It is fixed, because the times of ticks depend on it.
pub(crate) fn origin() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_800_000_000)
}

/// The limit of a plan's shared rate.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SharedLimit {
    per_second: u32,
    /// Its period. A longer one allows bursts.
    seconds: u32,
    /// From when until when an account has only a part of it.
    lowered: (u64, u64),
}

impl SharedLimit {
    pub(crate) fn rate(self) -> Rate {
        Rate::new(self.per_second * self.seconds, SECOND * self.seconds)
    }

    pub(crate) fn rate_at(self, now: u64) -> Rate {
        let part = if (self.lowered.0..self.lowered.1).contains(&now) { LOWERED_BY } else { 1 };
        Self { per_second: self.per_second / part, ..self }.rate()
    }
}

/// The same plan with a periodic event, a shared rate, both or neither. The seed decides which.
pub(crate) fn with_timing(mut plan: Plan) -> Plan {
    // The bounds of these plans assume their own load and calls.
    if plan.features.joins || plan.features.incident.is_some() {
        return plan;
    }
    let dice = &mut Rng::with_seed(plan.seed.rotate_left(16));
    plan.features.period = matches!(plan.seed % 13, 1..=3).then(|| ms(dice, 1_000, 2_500));
    if matches!(plan.seed % 13, 3 | 5 | 6) {
        let seconds = if plan.seed % 13 == 5 { 3 } else { 1 };
        let limit = SharedLimit { per_second: dice.u32(20..80), seconds, lowered: (0, 0) };
        for handler in plan.handlers.iter_mut().filter(|handler| handler.shared_transaction.is_none()) {
            handler.shared_rate = Some(limit);
        }
    }
    // An account is a destination, so it would replace those of the plan's outages.
    if plan.seed % 13 == 7 && plan.features.outages.is_empty() && !plan.features.names_destinations {
        let mut limit = SharedLimit { per_second: dice.u32(10..40), seconds: 1, lowered: (0, 0) };
        // A backlog forms, a part of which expires, and the raised limit must reach the rest.
        if dice.bool() {
            let run = plan.run.as_nanos() as u64;
            (limit.lowered, plan.features.deadlines) = ((run / 5, run * 4 / 5), true);
        }
        for handler in plan.handlers.iter_mut().filter(|handler| handler.form == Form::Single) {
            handler.account_rate = Some(limit);
        }
    }
    plan
}

/// Declares the plan's periodic event. Its key carries the tick, so that the journal shows which one was stored.
pub(crate) fn declare<DB: Backend>(
    builder: OutboxBuilder<DB>,
    world: &Arc<Shared>,
    plan: &Plan,
) -> OutboxBuilder<DB> {
    let (Some(period), world) = (plan.features.period, Arc::clone(world)) else { return builder };
    builder.periodic(Periodic::every("tick", period), move |tick: Tick| {
        let [previous, due] =
            [tick.previous, tick.due].map(|at| at.duration_since(origin()).unwrap_or_default().as_nanos());
        // A run could not end while ticks go on.
        let writing = if lock(&world.ticks).are_over() { Writing::Fails } else { Writing::Succeeds };
        Moved { key: format!("tick-{previous}-{due}"), writing }
    })
}

/// The `previous` and the `due` of the tick that has this key, on the true clock.
pub(crate) fn tick_of(key: &str) -> Option<(u64, u64)> {
    let (previous, due) = key.strip_prefix("tick-")?.split_once('-')?;
    Some((previous.parse().ok()?, due.parse().ok()?))
}

/// The ticks that the database has stored.
#[derive(Debug)]
pub(crate) struct Ticks {
    /// `None` if no more are to come.
    period: Option<u64>,
    /// When each was stored, and its `due`.
    stored: Vec<(u64, u64)>,
    /// The last time at which a fault was active or a process was not running.
    pub(crate) disturbed_at: u64,
}

impl Ticks {
    pub(crate) fn new(plan: &Plan) -> Self {
        let period = plan.features.period.map(|period| period.as_nanos() as u64);
        Self { period, stored: Vec::new(), disturbed_at: 0 }
    }

    /// They end with one that had to be on time after the faults. A schedule that is stuck thus keeps the run from ending.
    pub(crate) fn are_over(&self) -> bool {
        self.period.is_none()
    }

    pub(crate) fn fail_over(&mut self, back_to: u64) {
        self.stored.retain(|(at, _)| *at < back_to);
    }
}

/// A worker has stored this tick.
pub(crate) fn judge_tick(world: &Shared, (previous, due): (u64, u64)) {
    let saw = |what: &str| world.recorder.note("database", What::Saw { what: what.to_owned() });
    let (now, mut ticks) = (saw("tick"), lock(&world.ticks));
    let (last, period) = (ticks.stored.last().map_or(previous, |(_, due)| *due), ticks.period.unwrap_or(0));
    let is_calm = previous > ticks.disturbed_at + RECOVERS_WITHIN.as_nanos() as u64;
    let has_skipped = due > previous + period;
    let broken = |invariant, what: &str| {
        let text =
            format!("the tick from {previous} to {due}, stored at {now} after the one of {last}, {what}");
        world.recorder.object(Violation { invariant, text, excerpt: Vec::new() });
    };
    if previous < last || due <= previous {
        broken(Invariant::NoGhost, "repeats time");
    } else if due > now {
        broken(Invariant::NoGhost, "is early");
    } else if previous > last {
        broken(Invariant::NoLoss, "leaves a gap");
    } else if has_skipped && is_calm {
        broken(Invariant::NoLoss, "skips one without downtime");
    } else if has_skipped {
        saw("tick after downtime");
    }
    ticks.stored.push((now, due));
    if is_calm && world.is_settling() {
        ticks.period = None;
    }
}

/// The recent calls under the shared rate or the accounts' rates, on all nodes.
#[derive(Debug)]
pub(crate) struct RatedCalls {
    handlers: Vec<String>,
    /// The calls of one period.
    limit: usize,
    period: Duration,
    lowered: (u64, u64),
    /// A period, less the turn by which the clocks of nodes can be apart.
    window: u64,
    /// By account. A shared rate has one, without a name.
    began: BTreeMap<&'static str, VecDeque<u64>>,
    has_accounts: bool,
    /// The turns that a lossy failover can grant twice: a burst, and the reservation of each handler on each node.
    regranted: usize,
    /// When the last of those turns expire, for each failover.
    failovers: Vec<u64>,
}

impl RatedCalls {
    pub(crate) fn new(plan: &Plan) -> Self {
        // A real machine stalls without a trace in the history.
        let limit_of = |handler: &HandlerPlan| handler.shared_rate.or(handler.account_rate);
        let mut rated =
            plan.handlers.iter().filter(|handler| limit_of(handler).is_some() && plan.server.is_none());
        let handlers = Vec::from_iter(rated.clone().map(|handler| handler.id.clone()));
        let SharedLimit { per_second, seconds, lowered } = rated.find_map(limit_of).unwrap_or_default();
        let (limit, period) = ((per_second * seconds) as usize, SECOND * seconds);
        let reserved = plan.rates.len() * handlers.len() * (per_second as usize / 20).max(1);
        Self {
            handlers,
            limit,
            period,
            lowered,
            window: period.saturating_sub(plan.turn).as_nanos() as u64,
            began: BTreeMap::new(),
            has_accounts: plan.handlers.iter().any(|handler| handler.account_rate.is_some()),
            regranted: limit.div_ceil(25) + reserved,
            failovers: Vec::new(),
        }
    }

    pub(crate) fn fail_over(&mut self, now: u64) {
        let last_turn = self.period * self.regranted as u32 / self.limit.max(1) as u32;
        self.failovers.push(now + (last_turn + self.period / 25).as_nanos() as u64);
    }
}

/// A call of this handler begins, or gets a turn of this account.
pub(crate) fn judge_rate(world: &Shared, handler: &str, account: Option<&'static str>) {
    let (now, mut calls) = (world.time.now(), lock(&world.rated_calls));
    if calls.has_accounts != account.is_some() || !calls.handlers.iter().any(|id| id == first_id(handler)) {
        return;
    }
    let since = now.saturating_sub(calls.window);
    calls.failovers.retain(|until| *until > since);
    let began = calls.began.entry(account.unwrap_or_default()).or_default();
    began.retain(|at| *at > since);
    began.push_back(now);
    let (count, period) = (began.len(), calls.period);
    // Each handler on each node may still use the turns that it has reserved under the higher limit.
    let is_lowered = calls.lowered.0 <= since && now < calls.lowered.1;
    let limit = if is_lowered { calls.limit / LOWERED_BY as usize } else { calls.limit };
    if count > limit + limit / 10 + 1 + (calls.failovers.len() + usize::from(is_lowered)) * calls.regranted {
        let text = format!("{count} calls have begun in the {period:?} up to {now}, under a rate of {limit}");
        world.recorder.object(Violation { invariant: Invariant::Bounds, text, excerpt: Vec::new() });
    } else if count == limit * 9 / 10 {
        let what = match account {
            Some(_) if is_lowered => "account in full use of a lowered limit",
            Some(_) => "account in full use",
            None => "shared rate in full use",
        };
        world.recorder.note("world", What::Saw { what: what.to_owned() });
    }
}
