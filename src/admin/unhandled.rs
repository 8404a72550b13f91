//! Handlers and types that no live worker takes. What a version has published outlives it, because a rollback needs it.

use std::{collections::BTreeMap, time::Duration};

use super::fleet::{Member, members};
use crate::{
    handler::{Route, is_of_pattern},
    model::name::Name,
    store::{Store, StoreError, UnroutableLanes},
    telemetry::{
        backlog::Census,
        stalls::{Stall, StallCause, deploy_or_retire, one_per_handler},
    },
};

/// How long such records may wait without an alarm, as a new version starts.
const GRACE: Duration = Duration::from_secs(30);

/// A handler, or one of its types, that is published or has records although no live worker takes it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unhandled {
    /// The id of the handler.
    pub handler: Name,
    /// The type or pattern, as it was published. `None` if no live worker has the handler at all.
    pub record_type: Option<String>,
    /// How long its records have been unroutable. Only 5,000 stopped lanes are searched for them.
    pub blocked_for: Option<Duration>,
}

impl Unhandled {
    /// What to do, like [`Stall::remedy`].
    pub fn remedy(&self) -> String {
        deploy_or_retire(&self.handler, self.record_type.as_deref())
    }
}

/// The stalls of the alarm `missing_handler`. It reads nothing unless the census has found old unroutable records.
pub(crate) async fn missing_handlers(
    store: &dyn Store,
    census: &Census,
    stale: Duration,
) -> Result<Vec<Stall>, StoreError> {
    if census.oldest_unroutable.is_none_or(|waited| waited < GRACE) {
        return Ok(Vec::new());
    }
    let (routes, blocked) = (store.routes().await?, store.unroutable().await?);
    Ok(stalls(&find(&members(store, stale).await?, &routes, &blocked, census)))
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
    for UnroutableLanes { handler, record_type, waited } in blocked {
        if let Some(record_type) = record_type
            && !types_of(handler.as_str()).any(|own| is_of_pattern(record_type, own))
        {
            // A discard spares the record until the pattern that covers it is retired.
            let route = routes
                .iter()
                .find(|of| of.handler == handler.as_str() && is_of_pattern(record_type, &of.record_type));
            add(handler.as_str(), route.map_or(record_type, |route| &route.record_type), Some(*waited));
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
