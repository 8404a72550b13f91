//! Handlers and types that no live worker takes. What a version has published outlives it, because a rollback needs it.

use std::{collections::BTreeMap, time::Duration};

use super::fleet::{Member, members};
use crate::{
    handler::{Route, is_of_pattern},
    model::name::Name,
    store::{Store, StoreError, UnroutableLanes},
    telemetry::{
        backlog::Census,
        report::Report,
        stalls::{Stall, StallCause, deploy_or_retire, one_per_handler},
    },
};

/// How long such records may wait without an alarm, as a new version starts.
const GRACE: Duration = Duration::from_secs(30);

/// How long a rollout may block keys before the workers that lack its handler warn.
const SLOW_ROLLOUT: Duration = Duration::from_secs(60);
/// The most workers that a message names.
const NAMED: usize = 3;

/// A handler, or one of its types, that is published or has records although no live worker takes it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unhandled {
    /// The id of the handler.
    pub handler: Name,
    /// The type or pattern, as it was published. `None` if no live worker has the handler at all.
    pub record_type: Option<String>,
    /// How long its records have been unroutable. Only 5,000 stopped lanes and a sample of the delayed records are searched.
    pub blocked_for: Option<Duration>,
}

impl Unhandled {
    /// What to do, like [`Stall::remedy`].
    pub fn remedy(&self) -> String {
        deploy_or_retire(&self.handler, self.record_type.as_deref())
    }
}

/// What a worker makes of old unroutable records.
#[derive(Default)]
pub(crate) struct Unserved {
    /// Those of the alarm `missing_handler`.
    pub(crate) stalls: Vec<Stall>,
    /// The advice for each handler and type that it lacks, but a live worker has.
    pub(crate) rollouts: BTreeMap<(Name, String), String>,
}

/// It reads nothing unless the census has found old unroutable records. `own` is the report of the worker that asks.
pub(crate) async fn unserved(
    store: &dyn Store,
    census: &Census,
    (own, stale): (&Report, Duration),
) -> Result<Unserved, StoreError> {
    if census.oldest_unroutable.is_none_or(|waited| waited < GRACE) {
        return Ok(Unserved::default());
    }
    let (routes, blocked) = (store.routes().await?, store.unroutable().await?);
    let members = members(store, stale).await?;
    let slow = unroutable(&blocked, census)
        .filter(|(id, name, waited)| *waited >= SLOW_ROLLOUT && !takes(own, id, name));
    let rollouts = slow
        .filter_map(|(id, name, _)| Some(((id.clone(), name.clone()), only_on_some(&members, id, name)?)));
    Ok(Unserved { rollouts: rollouts.collect(), stalls: stalls(&find(&members, &routes, &blocked, census)) })
}

/// The handler, the type and the longest wait of the records that stop lanes or are delayed.
fn unroutable<'a>(
    blocked: &'a [UnroutableLanes],
    census: &'a Census,
) -> impl Iterator<Item = (&'a Name, &'a String, Duration)> {
    let stopping = blocked.iter().filter_map(|of| Some((&of.handler, of.record_type.as_ref()?, of.waited)));
    stopping.chain(census.without_handler.iter().map(|((handler, name), waited)| (handler, name, *waited)))
}

pub(super) fn takes(report: &Report, handler: &str, record_type: &str) -> bool {
    report
        .handler(handler)
        .is_some_and(|of| of.record_types.iter().any(|own| is_of_pattern(record_type, own)))
}

/// Who has a handler and type that another worker lacks, and what to do about it. `None` if no live worker has them.
pub(super) fn only_on_some(members: &[Member], handler: &str, record_type: &str) -> Option<String> {
    let live = members.iter().filter(|member| member.live);
    let (with, without): (Vec<_>, Vec<_>) =
        live.partition(|member| takes(&member.report, handler, record_type));
    let is_stranger = |other: &&Member| with.iter().all(|member| member.report.is_disjoint(&other.report));
    let remedy = match without.iter().any(is_stranger) {
        true => SAME_HANDLERS,
        false => "if this lasts, finish the rollout, or stop those workers",
    };
    let (handler, record_type) = (handler.escape_debug(), record_type.escape_debug());
    (!with.is_empty()).then(|| format!("a handler {handler} for {record_type} ({}); {remedy}", names(with)))
}

const SAME_HANDLERS: &str = "all workers of an outbox need the same handlers, so register them everywhere, or give each \
                             service an outbox of its own with table_prefix";

/// A warning if live workers share no handler with the one that has this report.
pub(crate) fn strangers(members: &[Member], own: &Report) -> Option<String> {
    let others =
        Vec::from_iter(members.iter().filter(|member| member.live && member.report.is_disjoint(own)));
    (!others.is_empty())
        .then(|| format!("this worker shares no handler with {}: {SAME_HANDLERS}", names(others)))
}

fn names(members: Vec<&Member>) -> String {
    let more = if members.len() > NAMED { ", …" } else { "" };
    Vec::from_iter(members.into_iter().take(NAMED).map(|of| of.instance.name.escape_debug().to_string()))
        .join(", ")
        + more
}

/// For each handler, what has blocked its keys longest.
pub(super) fn stalls(unhandled: &[Unhandled]) -> Vec<Stall> {
    one_per_handler(unhandled.iter().filter_map(|found| {
        let lasted = found.blocked_for.filter(|lasted| *lasted >= GRACE)?;
        let stall = Stall::new(found.handler.clone(), StallCause::Missing, lasted, None);
        Some(Stall { record_type: found.record_type.clone(), ..stall })
    }))
}

pub(super) fn find(
    members: &[Member],
    routes: &[Route],
    blocked: &[UnroutableLanes],
    census: &Census,
) -> Vec<Unhandled> {
    let reports = Vec::from_iter(members.iter().filter(|member| member.live).map(|member| &member.report));
    // A worker that has not reported its handlers may have any.
    if reports.is_empty() || reports.iter().any(|report| report.handlers.is_empty()) {
        return Vec::new();
    }
    let types_of =
        |id| reports.iter().filter_map(move |report| report.handler(id)).flat_map(|of| &of.record_types);
    let mut found = BTreeMap::<(&str, Option<&String>), Option<Duration>>::new();
    let mut add = |id, record_type, blocked_for| {
        let has_handler = reports.iter().any(|report| report.handler(id).is_some());
        let longest = found.entry((id, has_handler.then_some(record_type))).or_default();
        *longest = Option::max(*longest, blocked_for);
    };
    for Route { handler, record_type } in routes {
        // A pattern that workers take in part counts only once the rest blocks a key.
        if !types_of(handler.as_str())
            .any(|own| is_of_pattern(record_type, own) || is_of_pattern(own, record_type))
        {
            add(handler.as_str(), record_type, None);
        }
    }
    for (handler, record_type, waited) in unroutable(blocked, census) {
        if !types_of(handler.as_str()).any(|own| is_of_pattern(record_type, own)) {
            // A discard spares the record until the pattern that covers it is retired.
            let route = routes
                .iter()
                .find(|of| of.handler == handler.as_str() && is_of_pattern(record_type, &of.record_type));
            add(handler.as_str(), route.map_or(record_type, |route| &route.record_type), Some(waited));
        }
    }
    // A retired handler is no longer published, and its delayed records block nothing until they are due.
    for handler in census.handlers.keys().filter(|id| reports.iter().all(|of| of.handler(id).is_none())) {
        found.entry((handler.as_str(), None)).or_default();
    }
    let found = found.into_iter().map(|((id, record_type), blocked_for)| Unhandled {
        handler: id.into(),
        record_type: record_type.cloned(),
        blocked_for,
    });
    found.collect()
}
