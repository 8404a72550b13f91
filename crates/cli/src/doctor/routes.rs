//! Whether producers can schedule the types that the workers handle.

use keylane::admin::Admin;

use super::finding::{Finding, warn};
use crate::operate::publish_command;

const CHECK: &str = "routes";

/// Only warnings, because removing a handler begins this way too. Other checks report a database that cannot tell.
pub(super) async fn check(admin: &Admin) -> Vec<Finding> {
    let unpublished = admin.unpublished().await.unwrap_or_default();
    let mut findings = Vec::from_iter(unpublished.iter().map(|found| {
        let (handler, types) = (&found.handler, found.record_types.join(", "));
        warn(
            CHECK,
            format!("workers have {handler}, but no published handler takes {types}, so producers fail to schedule it"),
            format!("unless the type is being removed, run `{}`", publish_command(handler, &found.record_types)),
        )
    }));
    if findings.is_empty()
        && let Ok(overview) = admin.overview().await
        && overview.handlers.iter().all(|handler| handler.record_types.is_empty())
    {
        let problem = "no handler is published, so producers fail to schedule any event";
        findings.push(warn(CHECK, problem, "start the service or the relay, which publishes its handlers"));
    }
    findings
}
