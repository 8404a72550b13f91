//! Outages of the handlers' targets, and the quiet services in which they are hardest to tell from bad records.

use std::{ops::Range, time::Duration};

use fastrand::Rng;

use crate::{
    fault::{Fault, Kind},
    features::Features,
    plan::Plan,
    settings::ms,
};

/// The destinations of handlers that name them.
const DESTINATIONS: [&str; 2] = ["even", "odd"];

/// A time in which the calls of a handler fail, or those to one of its destinations.
#[derive(Clone, Debug)]
pub(crate) struct Outage {
    pub(crate) handler: String,
    pub(crate) destination: Option<&'static str>,
    pub(crate) during: Range<Duration>,
    /// The percentage of calls that the target still serves.
    pub(crate) serves: u64,
}

pub(crate) fn destination_of(key: &str) -> &'static str {
    DESTINATIONS[key.bytes().last().map_or(0, usize::from) % DESTINATIONS.len()]
}

/// One long outage, or several shorter ones down to a flapping target, for each of some handlers.
pub(crate) fn outages(plan: &Plan, dice: &mut Rng) -> Vec<Outage> {
    let (mut outages, run) = (Vec::new(), plan.run.as_millis() as u64);
    let first = dice.usize(..plan.handlers.len());
    for (number, handler) in plan.handlers.iter().enumerate() {
        if number != first && dice.u8(..3) > 0 {
            continue;
        }
        let (count, mut from) = ([1, 1, 2, 3, 12][dice.usize(..5)], ms(dice, 0, run / 2));
        for _ in 0..count {
            let until = from + ms(dice, 20, run / count);
            let destination =
                DESTINATIONS.get(dice.usize(..3)).copied().filter(|_| plan.features.names_destinations);
            let serves = [0, 0, 0, 0, 0, 5, 25, 50][dice.usize(..8)];
            outages.push(Outage { handler: handler.id.clone(), destination, during: from..until, serves });
            from = until + ms(dice, 1, run / count / 2);
        }
    }
    outages
}

/// The same plan over minutes, with as little as one transaction a minute in the whole service.
pub(crate) fn quiet(mut plan: Plan, dice: &mut Rng) -> Plan {
    let stretch = dice.u32(5..25);
    plan.run *= stretch;
    plan.faults.iter_mut().for_each(|fault| fault.at *= stretch);
    // Each node has a writer, as has the producer, and a pause lasts half of its limit on average.
    let interval = Duration::from_secs([1, 3, 20, 60][dice.usize(..4)]);
    (plan.writers, plan.pause) = (1, interval * 2 * (plan.rates.len() as u32 + 1));
    plan.turn = plan.turn.max(Duration::from_millis(20));
    plan
}

/// The same plan with a target that stays down far beyond `max_unavailable`, and restarts that come more often than that.
/// Whatever else would keep workers from a record is left out, so that its calls can be judged.
pub(crate) fn outlasting(mut plan: Plan, dice: &mut Rng) -> Plan {
    let limit = ms(dice, 6_000, 15_000);
    let retry = &mut plan.config.retry;
    (retry.max_unavailable, retry.max_retries) = (limit, retry.max_retries.min(2));
    plan.config.delivery.handler_timeout = Duration::from_millis(500);
    plan.habits.versions = false;
    for handler in &mut plan.handlers {
        (handler.builds, handler.retry) = ((true, true), None);
    }
    let called_within = called_within(&plan);
    plan.run = called_within * 2;
    (plan.writers, plan.pause) = (1, ms(dice, 1_000, 4_000) * (plan.rates.len() as u32 + 1));
    plan.turn = plan.turn.max(Duration::from_millis(20));
    let interval = limit * dice.u32(5..9) / 10;
    let times = (1..).map(|number| interval * number).take_while(|at| *at < plan.run);
    plan.faults = times.map(|at| Fault { at, lasts: Duration::ZERO, kind: Kind::Deploy }).collect();
    let crash = dice.usize(..plan.faults.len());
    plan.faults[crash].kind = Kind::Crash(dice.usize(..plan.rates.len()));
    let outages = plan.features.outages.iter().take(1).cloned();
    let outages =
        outages.map(|outage| Outage { during: ms(dice, 0, 5_000)..plan.run, serves: 0, ..outage }).collect();
    plan.features = Features {
        adopts: false,
        renames: false,
        pauses: false,
        replays: false,
        slow: Vec::new(),
        outages,
        called_within: Some(called_within),
        ..plan.features
    };
    plan
}

/// `max_unavailable` and the policy's delays, plus a poll and a call for each attempt, and the time to recover from the crash.
/// Behind a circuit that lets all calls through, one wait can last until the limit.
fn called_within(plan: &Plan) -> Duration {
    let (retry, delivery) = (&plan.config.retry, &plan.config.delivery);
    let delays: Duration = (1..).map_while(|failures| retry.delay(failures, Default::default(), 0.5)).sum();
    let attempts = (delivery.poll_interval + delivery.handler_timeout) * (retry.max_retries + 2);
    retry.max_unavailable
        + delays
        + attempts
        + if plan.is_claimed() { delivery.claim_lease * 2 } else { plan.bounds().takeover }
}
