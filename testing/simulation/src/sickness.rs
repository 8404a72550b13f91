//! Plans in which one node keeps beating but cannot deliver, for long enough to eject itself and to rejoin.

use std::time::Duration;

use fastrand::Rng;

use crate::{
    fault::{Fault, Kind, Sickness},
    plan::Plan,
    settings::ms,
};

/// The same plan over minutes, with many keys and one sick node.
pub(crate) fn with_sickness(mut plan: Plan, dice: &mut Rng) -> Plan {
    let sickness = [Sickness::Handlers, Sickness::Transactions, Sickness::Connections][dice.usize(..3)];
    let (at, lasts) = (ms(dice, 3_000, 10_000), ms(dice, 20_000, 150_000));
    let stretch = (at + lasts).div_duration_f32(plan.run);
    plan.faults.iter_mut().for_each(|fault| fault.at = fault.at.mul_f32(stretch));
    plan.faults.push(Fault { at, lasts, kind: Kind::Sick(dice.usize(..plan.rates.len()), sickness) });
    plan.faults.sort_by_key(|fault| fault.at);
    // About one transaction a second in the whole service, so that the events last for the run.
    let pause = Duration::from_secs(2) * (plan.rates.len() as u32 + 1);
    (plan.run, plan.keys, plan.writers, plan.pause) = (at + lasts, 200, 1, pause);
    plan.turn = plan.turn.max(Duration::from_millis(20));
    plan
}

#[cfg(test)]
mod tests {
    use keylane_checker::What;

    use super::*;
    use crate::{features::Features, plan::Form, play};

    #[test]
    fn only_the_sick_node_ejects_itself() {
        let suits = |plan: &Plan| {
            let is_sick = plan.faults.iter().any(|fault| matches!(fault.kind, Kind::Sick(..)));
            is_sick && !plan.is_claimed() && plan.rates.len() == 2 && plan.handlers.len() == 1
        };
        let mut plan = (0..).map(Plan::draw).find(suits).unwrap();
        (plan.features, plan.rests, plan.run) = (Features::default(), false, Duration::from_secs(80));
        plan.handlers[0].form = Form::Transactional;
        for sickness in [Sickness::Handlers, Sickness::Transactions, Sickness::Connections] {
            let (at, kind) = (Duration::from_secs(5), Kind::Sick(0, sickness));
            plan.faults = vec![Fault { at, lasts: plan.run - at, kind }];
            let outcome = play(&plan, true, false);
            outcome.verdict.unwrap();
            let ejections = outcome.history.iter().filter(|event| matches!(event.what, What::Ejected { .. }));
            assert_eq!(Vec::from_iter(ejections.map(|event| &*event.process)), ["node-0.1"], "{sickness:?}");
        }
    }
}
