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
                let mut live = fleet.members.iter().filter(|member| member.live);
                if !live.any(|member| are_apart(&member.report, former, &other.handler)) {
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

/// Whether this worker has the renamed handler, and the other one does not share its order there.
fn are_apart(report: &Report, renamed: &str, other: &str) -> bool {
    report.handler(renamed).is_some_and(|renamed| {
        renamed.group.is_none() || report.handler(other).is_none_or(|other| other.group != renamed.group)
    })
}

fn refusal(former: &str, Route { handler, record_type }: &Route, other: &str) -> StoreError {
    let problem = format!(
        "{former} would change places with {other} for {record_type} once it is called {handler}, because the handlers of an \
         event run in the order of their ids; keep the alias, or deploy a new id that sorts on the same side of {other}. \
         If the two share no order, try again while a worker runs"
    );
    StoreError::new("retire handler", ErrorClass::Refused, problem)
}
