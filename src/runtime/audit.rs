//! Periodic checks for problems that make no call fail: altered settings, and records that no worker takes.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    partition::Partition,
    runtime::parts::WorkerParts,
    state::context::InstanceContext,
    store::{Store, StoreError, Warning, WarningKind},
    telemetry::Signal,
};

/// The time between two audits in poll intervals, and its bounds.
const POLLS: u32 = 15;
const SHORTEST: Duration = Duration::from_secs(1);
const LONGEST: Duration = Duration::from_secs(60);
/// The most handlers that the health lists as unroutable.
const LISTED_HANDLERS: usize = 100;

/// Audits until it is dropped. A problem is signalled when it appears, and stays in the health until it is gone.
pub(crate) async fn keep_auditing(parts: &WorkerParts, store: &dyn Store, context: &InstanceContext) {
    let interval = parts.config.delivery.poll_interval.saturating_mul(POLLS).clamp(SHORTEST, LONGEST);
    let mut reported = Vec::new();
    match store.warnings().await {
        Ok(warnings) => {
            let is_logged =
                |warning: &&Warning| matches!(warning.kind, WarningKind::Location | WarningKind::Routines);
            warnings
                .iter()
                .filter(is_logged)
                .for_each(|warning| tracing::warn!(target: "keylane", "{warning}"));
            set_misconfigured(parts, context, hidden_rows(&warnings).collect());
        }
        Err(error) => parts.report(&error),
    }
    loop {
        let missing = parts.routes.handlers().into_iter().filter(|handler| !parts.registry.knows(handler));
        let handlers = Vec::from_iter(missing);
        if handlers.iter().any(|handler| !reported.contains(handler)) {
            parts.observers.emit(Signal::HandlersMissing { handlers: handlers.clone() });
        }
        reported = handlers;
        tokio::time::sleep(interval).await;
        if let Err(error) = audit(parts, store, context).await {
            parts.report(&error);
        }
    }
}

async fn audit(parts: &WorkerParts, store: &dyn Store, context: &InstanceContext) -> Result<(), StoreError> {
    let status = context.status();
    let mut problems: Vec<String> = store.findings().await?.iter().map(ToString::to_string).collect();
    problems.extend(hidden_rows(&store.warnings().await?));
    set_misconfigured(parts, context, problems);

    let mut unroutable = store.unroutable().await?;
    unroutable.retain(|lanes| lanes.waited >= parts.config.retry.unavailable_alarm);
    // The map keeps the last entry of each handler.
    unroutable.sort_by_key(|lanes| lanes.waited);
    let longest = BTreeMap::from_iter(unroutable.into_iter().map(|lanes| (lanes.handler, lanes.waited)));
    status.set_unroutable(longest.into_iter().take(LISTED_HANDLERS).collect());

    let owned = Partition::all().filter(|partition| context.ownership().is_open(*partition)).collect();
    if store.release_orphans(owned).await? {
        status.set_released(owned);
    }
    Ok(())
}

fn hidden_rows(warnings: &[Warning]) -> impl Iterator<Item = String> {
    warnings.iter().filter(|warning| warning.kind == WarningKind::Policies).map(ToString::to_string)
}

fn set_misconfigured(parts: &WorkerParts, context: &InstanceContext, problems: Vec<String>) {
    let known = context.status().misconfigured();
    for problem in problems.iter().filter(|problem| !known.contains(problem)) {
        parts.observers.emit(Signal::Misconfigured { problem: problem.clone() });
    }
    context.status().set_misconfigured(problems);
}
