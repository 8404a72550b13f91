//! Plans in which the lanes or some records are locked, or outcomes are refused, while partitions move.

use fastrand::Rng;
use keylane::inner::conditions::RowFault;

use crate::{
    fault::{Fault, Kind},
    plan::Plan,
    settings::ms,
};

/// The same plan with up to three such faults, half of which meet a graceful restart.
pub(crate) fn with_row_faults(mut plan: Plan, dice: &mut Rng) -> Plan {
    for _ in 0..dice.u8(1..=3) {
        let (at, lasts) = (ms(dice, 500, plan.run.as_millis() as u64), ms(dice, 100, 8_000));
        let kind = match dice.u8(..5) {
            0 => Kind::Lanes,
            1 | 2 => Kind::Rows(RowFault::Locked, dice.u64(2..20)),
            _ => Kind::Rows(RowFault::Refused, dice.u64(2..20)),
        };
        plan.faults.push(Fault { at, lasts, kind });
        if dice.bool() {
            let kind = Kind::Leave(dice.usize(..plan.rates.len()));
            plan.faults.push(Fault { at: at + lasts / 2, lasts: ms(dice, 20, 2_000), kind });
        }
    }
    plan.faults.sort_by_key(|fault| fault.at);
    plan
}
