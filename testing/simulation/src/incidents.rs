//! Plans in which one thing goes wrong for a minute, beside steady traffic. Other faults would excuse the repeats,
//! cancellations and ejections that it must not cause.

use std::time::Duration;

use fastrand::Rng;
use keylane::{Delivery, inner::conditions::RowFault, rules::cluster::lease};
use keylane_checker::End;

use crate::{
    client::USUAL,
    fate::Fate,
    fault::{Fault, Kind, Sickness},
    plan::{Form, Habits, HandlerPlan, Plan},
    settings::ms,
    tenants::{self, BACKLOG_KEYS, BACKLOG_PREFIX},
    time::TRUE,
};

/// The time between two transactions of the producer.
pub(crate) const STEP: Duration = Duration::from_millis(400);
const KEYS: usize = 200;
const TIMEOUT: Duration = Duration::from_secs(30);
const BEGINS: Duration = Duration::from_secs(5);
const LASTS: Duration = Duration::from_secs(65);
const FIRST_HANDLER: &str = "handler-0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Incident {
    /// A few records of a burst keep failing, and each failure takes seconds.
    SlowFailures,
    /// The first handler fails on one node, while calls of the second outlast a graceful shutdown.
    SickHandler,
    LockedRows,
    LockedLanes,
    /// One tenant imports more than fits into memory, and its calls are slow.
    TenantBacklog,
    /// The same with more calls than fit into memory, so that no lane waits for one.
    BacklogInCalls,
}

impl Incident {
    const ALL: [Self; 6] = [
        Self::SlowFailures,
        Self::SickHandler,
        Self::LockedRows,
        Self::LockedLanes,
        Self::TenantBacklog,
        Self::BacklogInCalls,
    ];

    /// Each incident has one seed in 80.
    pub(crate) fn of_seed(seed: u64) -> Option<Self> {
        let place = [11, 31, 51, 71, 19, 59].iter().position(|rest| seed % 80 == *rest)?;
        Some(Self::ALL[place])
    }

    /// The keys of the producer's transaction with this number.
    pub(crate) fn keys(self, step: u32, dice: &mut Rng) -> Vec<usize> {
        match self {
            Self::SlowFailures if step == 10 => (1..dice.usize(200..400)).collect(),
            // Only the owner of this key delivers after the burst, so it is a sound peer for the others.
            Self::SlowFailures => vec![0],
            Self::TenantBacklog if step == 10 => BACKLOG_KEYS.collect(),
            // Workers find the newest records even without quotas, but not those in the midst of a backlog.
            Self::BacklogInCalls if step == 10 => {
                BACKLOG_KEYS.map(|key| if key % 100 == 0 { dice.usize(..KEYS) } else { key }).collect()
            }
            // These must not pass the backlog.
            Self::TenantBacklog | Self::BacklogInCalls if step > 10 => {
                vec![dice.usize(..KEYS), dice.usize(BACKLOG_KEYS)]
            }
            _ => vec![dice.usize(..KEYS)],
        }
    }

    /// The fate of a call. `is_sound` if the record has been repaired.
    pub(crate) fn fate(self, seed: u64, delivery: &Delivery, is_sound: bool, is_sick: bool) -> Fate {
        let dice = &mut Rng::with_seed(seed);
        let (roll, short) = (dice.u8(..100), ms(dice, 0, 3));
        let (takes, end) = match self {
            Self::SickHandler if delivery.handler == FIRST_HANDLER && is_sick => (short, End::Failed),
            _ if is_sound => (short, End::Ok),
            Self::SlowFailures if roll < 4 && delivery.key != "key-0" => {
                (ms(dice, 5_000, 25_000), End::Failed)
            }
            Self::SickHandler if delivery.handler != FIRST_HANDLER && roll < 25 => {
                (ms(dice, 12_000, 28_000), End::Ok)
            }
            Self::TenantBacklog if delivery.key.starts_with(BACKLOG_PREFIX) => {
                (tenants::backlog_call(dice), End::Ok)
            }
            Self::BacklogInCalls if delivery.key.starts_with(BACKLOG_PREFIX) => {
                (ms(dice, 3_000, 5_000), End::Ok)
            }
            // So few that some replicas stop no lane, and look sound.
            Self::LockedRows | Self::LockedLanes if roll < 2 && delivery.attempt == 1 => (short, End::Failed),
            _ => (short, End::Ok),
        };
        Fate { takes, end, drop_panics: false, text_panics: false, stray: None }
    }

    /// The longest wait of a key that has neither met a lock nor belongs to a backlog. It includes a handover, and is far
    /// shorter than the incident.
    pub(crate) fn first_call_within(self) -> Option<Duration> {
        match self {
            Self::LockedRows | Self::LockedLanes => Some(LASTS / 4),
            Self::TenantBacklog | Self::BacklogInCalls => Some(tenants::PASSES_WITHIN),
            Self::SlowFailures | Self::SickHandler => None,
        }
    }

    pub(crate) fn backlog_prefix(self) -> Option<&'static str> {
        matches!(self, Self::TenantBacklog | Self::BacklogInCalls).then_some(BACKLOG_PREFIX)
    }

    /// What must happen in each such plan.
    pub(crate) fn must_reach(self) -> Option<&'static str> {
        (self == Self::SickHandler).then_some("ejected")
    }
}

pub(crate) fn with_incident(mut plan: Plan, incident: Incident, dice: &mut Rng) -> Plan {
    plan.features.incident = Some(incident);
    plan.habits = Habits { unwritable: false, versions: false, unreadable: false, ..plan.habits };
    (plan.run, plan.writers, plan.keys, plan.rests) = (BEGINS + LASTS, 0, KEYS, false);
    (plan.latency, plan.turn) = (USUAL, plan.turn.max(Duration::from_millis(30)));
    plan.rates.resize(plan.rates.len().max(2), TRUE);
    plan.handlers.iter_mut().for_each(|handler| handler.builds = (true, true));

    let config = &mut plan.config;
    (config.delivery.concurrency, config.delivery.max_in_flight) = (128, 2_000);
    config.delivery.handler_timeout = TIMEOUT;
    config.cluster.handover_timeout =
        lease::longest_hold(TIMEOUT, config.database.call_timeout, true) + ms(dice, 0, 4_000);

    let plain =
        HandlerPlan { form: Form::Single, concurrency: None, group: None, ..plan.handlers[0].clone() };
    let (kind, restart_at) = match incident {
        Incident::TenantBacklog => {
            plan = tenants::with_backlog(plan, dice);
            (None, ms(dice, 5_000, 70_000))
        }
        Incident::BacklogInCalls => {
            plan = tenants::with_backlog_in_calls(Plan { handlers: vec![plain], ..plan }, dice);
            (None, ms(dice, 5_000, 70_000))
        }
        Incident::SlowFailures => {
            (plan.handlers, plan.faults) = (vec![plain], Vec::new());
            return plan;
        }
        Incident::SickHandler => {
            let form = if dice.bool() { Form::Single } else { Form::Transactional };
            plan.handlers = vec![plain.clone(), HandlerPlan { id: "handler-1".to_owned(), form, ..plain }];
            // By then it has ejected itself, and may still be waiting for its calls.
            (Some(Kind::Sick(0, Sickness::Handlers)), ms(dice, 60_000, 70_000))
        }
        Incident::LockedRows => {
            (Some(Kind::Rows(RowFault::Locked, dice.u64(2..40))), ms(dice, 5_000, 70_000))
        }
        Incident::LockedLanes => (Some(Kind::Lanes), ms(dice, 5_000, 70_000)),
    };
    plan.faults = Vec::from_iter(kind.map(|kind| Fault { at: BEGINS, lasts: LASTS, kind }));
    if let Some(kind) = [Kind::Leave(0), Kind::Deploy].get(dice.usize(..4)) {
        plan.faults.push(Fault { at: restart_at, lasts: ms(dice, 20, 2_000), kind: *kind });
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict;

    #[test]
    fn an_incident_causes_no_needless_repeat_cancellation_or_ejection() {
        for incident in Incident::ALL {
            for plan in (0..).map(Plan::draw).filter(|plan| plan.features.incident == Some(incident)).take(2)
            {
                verdict(&plan, false).unwrap_or_else(|violation| panic!("seed {}: {violation}", plan.seed));
            }
        }
    }
}
