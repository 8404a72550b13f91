//! The part of an explanation that lies with the worker of a record, and not with its row.

use std::time::Duration;

use humantime_serde::re::humantime::format_duration;

use super::{
    Admin,
    explain::{Explanation, Reason},
    fleet::{Fleet, Member},
};
use crate::{
    model::{name::Name, record::Lane},
    partition::{Partition, PartitionSet},
    rules::crashes::is_last_try,
    store::{Listed, Mode, StoreError, Suspicion},
    telemetry::{Trouble, TroubleCause, report::RateReport},
};

impl Admin {
    pub(super) async fn explain_workers(
        &self,
        found: &mut [Explanation],
        fleet: &Fleet,
    ) -> Result<(), StoreError> {
        let queued = found.iter().filter(|found| found.reason == Reason::Queued);
        let partitions = PartitionSet::from_iter(queued.map(|found| Partition::of(&found.key)));
        let suspicions = match fleet.mode == Mode::Partitioned && !partitions.is_empty() {
            true => self.store.suspicions(partitions).await?,
            false => Vec::new(),
        };
        let firsts = self.firsts_of_groups(found, fleet).await?;
        for explanation in found {
            name_rates(explanation, fleet);
            name_predecessor(explanation, &firsts, fleet);
            name_last_try(explanation, &suspicions, fleet);
            name_trouble(explanation, fleet);
            name_locked_rows(explanation, fleet);
        }
        Ok(())
    }

    /// The first pending record of each handler, for the keys of those pending records that share their order with other handlers.
    async fn firsts_of_groups(
        &self,
        found: &[Explanation],
        fleet: &Fleet,
    ) -> Result<Vec<Listed>, StoreError> {
        let is_grouped = |handler: &Name| {
            fleet.members.iter().any(|member| {
                member
                    .report
                    .stored_ids()
                    .any(|(id, _)| id != handler.as_str() && shares_order(member, handler, id))
            })
        };
        let pending = found.iter().filter(|found| is_pending(found)).filter_map(|found| {
            let handler = found.handler.clone().filter(is_grouped)?;
            Some((
                found.record?,
                Lane { partition: Partition::of(&found.key), key: found.key.clone(), handler },
            ))
        });
        let pending = Vec::from_iter(pending);
        Ok([self.store.first_passed(&pending, &[]).await?, pending].concat())
    }
}

fn is_pending(found: &Explanation) -> bool {
    found.reason == Reason::Queued && found.blocked_by.is_none() && found.wait.is_none()
}

fn shares_order(Member { report, .. }: &Member, one: &str, other: &str) -> bool {
    report.handler(one).zip(report.handler(other)).is_some_and(|(one, other)| one.shares_order_with(other))
}

/// The rates of a handler on the worker of this key, if it has any.
fn rates_of(handler: &str, key: &str, fleet: &Fleet) -> Option<String> {
    let report = fleet.serving(Partition::of(key)).find_map(|member| member.report.handler(handler))?;
    let text = |RateReport { name, calls, period_ms }: &RateReport| {
        let limit = format!("{calls} per {}", format_duration(Duration::from_millis(*period_ms)));
        match name {
            Some(name) => format!("the shared rate {}, of {limit}", name.escape_debug()),
            None => format!("its handler's rate, of {limit}"),
        }
    };
    (!report.rates.is_empty()).then(|| Vec::from_iter(report.rates.iter().map(text)).join(", and "))
}

/// A worker does not report which records wait for a rate, so the reason stays as it is.
fn name_rates(explanation: &mut Explanation, fleet: &Fleet) {
    let Some(handler) = explanation.handler.as_ref().filter(|_| is_pending(explanation)) else { return };
    if let Some(rates) = rates_of(handler, &explanation.key, fleet) {
        explanation.message = format!("It is in flight, or waits for its turn under {rates}.");
    }
}

/// A pending record of another member stores no stop, even if that member is paused.
fn name_predecessor(explanation: &mut Explanation, firsts: &[Listed], fleet: &Fleet) {
    let Some(own) = explanation.handler.as_ref().filter(|_| is_pending(explanation)) else { return };
    let of_group = firsts.iter().filter(|(_, lane)| {
        lane.key == explanation.key
            && fleet.serving(lane.partition).any(|member| shares_order(member, own, &lane.handler))
    });
    let Some((id, Lane { handler, key, .. })) = of_group.min().filter(|(_, lane)| lane.handler != *own)
    else {
        return;
    };
    let state = if fleet.paused.contains(handler) {
        explanation.remedy = Some(format!("keylane handlers resume {handler}"));
        "That handler is paused.".to_owned()
    } else {
        match rates_of(handler, key, fleet) {
            Some(rates) => format!("That is in flight, or waits for its turn under {rates}."),
            None => "That is queued or in flight.".to_owned(),
        }
    };
    explanation.blocked_by = Some(*id);
    explanation.message = format!("It waits behind record {id}, for handler {handler}. {state}");
}

fn name_last_try(explanation: &mut Explanation, suspicions: &[Suspicion], fleet: &Fleet) {
    let Some(id) = explanation.record.filter(|_| explanation.reason == Reason::Queued) else { return };
    let Some(Suspicion { partition, crashes, .. }) = suspicions.iter().find(|of| of.record == Some(id))
    else {
        return;
    };
    let Some(owner) = fleet.serving(*partition).find(|of| is_last_try(*crashes, of.report.max_crashes))
    else {
        return;
    };
    let wait = format_duration(Duration::from_millis(owner.report.last_try_after_ms));
    explanation.reason = Reason::Suspected;
    explanation.message = format!(
        "Its call was in flight when workers crashed, and one more crash would fail it. Its last try waits until a worker \
         has held partition {partition} for {wait}. If a worker keeps crashing, stop it."
    );
    explanation.remedy = Some("keylane instances --all".to_owned());
}

/// In claimed mode any worker may take the record, so one in trouble is the reason only if all are.
fn name_trouble(explanation: &mut Explanation, fleet: &Fleet) {
    let trouble_of = |member: &Member| {
        let concerns = |trouble: &Trouble| {
            let is_of_record = |id: &str| {
                let own = explanation.handler.as_deref().and_then(|own| member.report.handler(own));
                own.zip(member.report.handler(id))
                    .is_none_or(|(own, troubled)| own.shares_order_with(troubled))
            };
            trouble.cause.stops_delivery() && trouble.handler.as_deref().is_none_or(is_of_record)
        };
        member.troubles().find(concerns).map(|trouble| fleet.troubled_worker(member, trouble))
    };
    let workers = Vec::from_iter(fleet.serving(Partition::of(&explanation.key)).map(trouble_of));
    let Some(worker) = workers.iter().flatten().next() else { return };
    match explanation.reason {
        Reason::Queued | Reason::Unknown if workers.iter().all(Option::is_some) => {
            explanation.reason = Reason::WorkerInTrouble;
            explanation.message = format!("The key is not blocked, but its {}.", worker.summary());
            explanation.error = Some(worker.trouble.last_error.clone());
            explanation.remedy = Some("keylane doctor".to_owned());
        }
        Reason::Retrying | Reason::InFlight | Reason::Failed | Reason::BehindFailed => {
            explanation.message += &format!(" Note that {}.", worker.summary());
        }
        _ => {}
    }
}

/// A worker does not report which keys wait for locks, so the reason stays as it is.
fn name_locked_rows(explanation: &mut Explanation, fleet: &Fleet) {
    let locked = fleet.serving(Partition::of(&explanation.key)).find_map(|member| {
        let trouble = member.troubles().find(|trouble| trouble.cause == TroubleCause::LockedRows)?;
        Some((member.instance.name.escape_debug(), trouble))
    });
    let Some((worker, trouble)) = locked else { return };
    let waiting = format!(
        "worker {worker} has waited for locked rows since {}, which may be another key's",
        trouble.since_text()
    );
    match explanation.reason {
        Reason::Queued => {
            explanation.message = match explanation.blocked_by {
                Some(id) => format!("It waits behind record {id}, and its {waiting}."),
                None => format!("It is queued or in flight, but its {waiting}."),
            };
            explanation.error.get_or_insert(trouble.last_error);
            explanation.remedy = Some("keylane doctor".to_owned());
        }
        Reason::Retrying | Reason::InFlight => explanation.message += &format!(" Note that {waiting}."),
        _ => {}
    }
}
