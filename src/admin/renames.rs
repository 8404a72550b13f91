//! Refuses to complete a rename that would change the order within a group, whose members run in the order of their ids.

use super::Admin;
use crate::{
    handler::{Route, is_of_pattern},
    store::{ErrorClass, StoreError},
    telemetry::report::Report,
};

impl Admin {
    /// Returns the routes that retiring this id would pass to a new one.
    pub(super) async fn require_same_place(&self, former: &str) -> Result<Vec<Route>, StoreError> {
        let inherited = self.store.inherited_routes(former).await?;
        if inherited.is_empty() {
            return Ok(inherited);
        }
        let published = self.store.routes().await?;
        // After a rollback both ids are published. The order has changed already, and only the retirement ends the duplicates.
        for new in inherited.iter().filter(|new| published.iter().all(|route| route.handler != new.handler)) {
            for other in published.iter().filter(|other| changes_places(former, new, other)) {
                let fleet = self.fleet().await?;
                let live = fleet.members.iter().filter(|member| member.live).map(|member| &member.report);
                let mut reports = live.filter(|report| !report.handlers.is_empty()).peekable();
                if reports.peek().is_none() || reports.any(|of| share_order(of, &new.handler, &other.handler))
                {
                    return Err(refusal(former, new, &other.handler));
                }
            }
        }
        Ok(inherited)
    }
}

fn changes_places(former: &str, new: &Route, other: &Route) -> bool {
    let (id, ours, theirs) = (other.handler.as_str(), &new.record_type, &other.record_type);
    id != former
        && (former < id) != (new.handler.as_str() < id)
        && (is_of_pattern(ours, theirs) || is_of_pattern(theirs, ours))
}

/// False if the worker lacks one of them, as after a removal or a rollback.
fn share_order(report: &Report, one: &str, other: &str) -> bool {
    let group = |id| report.handler(id)?.group.as_ref();
    group(one).is_some() && group(one) == group(other)
}

fn refusal(former: &str, Route { handler, record_type }: &Route, other: &str) -> StoreError {
    let problem = format!(
        "{former} would change places with {other} for {record_type} once it is called {handler}, because the handlers of an \
         event run in the order of their ids; keep the alias, or deploy a new id that sorts on the same side of {other}. \
         If one is removed or they share no order, try again while a worker runs"
    );
    StoreError::new("retire handler", ErrorClass::Refused, problem)
}
