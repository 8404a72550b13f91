//! Published types that only some workers take, as after a forgotten reload or beside a canary.

use std::collections::BTreeMap;

use keylane::{
    RecordTypes,
    admin::{HandlerStatus, Overview},
};

use super::finding::{Finding, warn};

const REMEDY: &str =
    "give all workers the same version and routes; until then, such records wait on those workers";

pub(super) fn partial_types(overview: &Overview) -> Vec<Finding> {
    let mut findings = Vec::new();
    for handler in &overview.handlers {
        for (workers, record_types) in lacking_workers(handler, overview) {
            let problem =
                format!("{} does not take {} on {}", handler.id, record_types.join(", "), workers.join(", "));
            findings.push(warn("handlers", problem, REMEDY));
        }
    }
    findings
}

/// The handler's types, grouped by the names of the workers that lack them. Other checks report a worker that lacks the whole
/// handler, and a type that no worker takes.
fn lacking_workers<'a>(
    handler: &'a HandlerStatus,
    overview: &'a Overview,
) -> BTreeMap<Vec<&'a str>, Vec<&'a str>> {
    let mut workers = Vec::new();
    for worker in overview.workers.iter().filter(|worker| worker.live) {
        if let Some(own) = worker.record_types.get(&handler.id) {
            workers.push((worker.instance.name.as_str(), RecordTypes::types(own)));
        }
    }
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for record_type in &handler.record_types {
        let lacking = workers.iter().filter(|(_, own)| !own.takes(record_type));
        let lacking = Vec::from_iter(lacking.map(|(name, _)| *name));
        if !lacking.is_empty() && lacking.len() < workers.len() {
            found.entry(lacking).or_default().push(record_type.as_str());
        }
    }
    found
}
