//! Outages of the handlers' targets, and the quiet services in which they are hardest to tell from bad records.

use std::{ops::Range, time::Duration};

use fastrand::Rng;

use crate::{plan::Plan, settings::ms};

/// The destinations of handlers that name them.
const DESTINATIONS: [&str; 2] = ["even", "odd"];

/// A time in which all calls of a handler fail, or all to one of its destinations.
#[derive(Clone, Debug)]
pub(crate) struct Outage {
    pub(crate) handler: String,
    pub(crate) destination: Option<&'static str>,
    pub(crate) during: Range<Duration>,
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
            outages.push(Outage { handler: handler.id.clone(), destination, during: from..until });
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
