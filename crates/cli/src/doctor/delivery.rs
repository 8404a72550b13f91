//! Whether records are getting through.

use std::time::Duration;

use keylane::admin::{Admin, Stall, StallCause, TroubleCause, TroubledWorker};

use super::finding::{Finding, bad, ok, warn};
use crate::suggestions::stall_message;

const CHECK: &str = "delivery";
/// Shorter trouble is a warning, because it often ends by itself.
const LASTING: Duration = Duration::from_secs(30);

/// Other checks report a database that cannot tell.
pub(super) async fn check(admin: &Admin) -> Vec<Finding> {
    let Ok(overview) = admin.overview().await else { return Vec::new() };
    let findings =
        Vec::from_iter(overview.troubled.iter().map(trouble).chain(overview.stalls.iter().map(finding)));
    if findings.is_empty() { vec![ok(CHECK, "no handler is stalled")] } else { findings }
}

fn trouble(worker: &TroubledWorker) -> Finding {
    let remedy = match worker.trouble.cause {
        TroubleCause::Login => {
            return warn(
                CHECK,
                worker,
                "restart it with valid credentials, before it loses its other connections",
            );
        }
        TroubleCause::LockedRows => {
            "commit or roll back the transaction that holds the lock; find it with the query in docs/runbook.md, \
             \"Locked rows\", because the oldest transaction may be a backup that only reads"
        }
        TroubleCause::Settles => {
            "fix the cause of the error; after a timeout, look for a session that has locked an outbox table \
             (docs/runbook.md, \"Locked rows\")"
        }
        _ if worker.delivering_peers > 0 => "look for the cause on that worker, or restart it",
        _ => "fix the cause of the error, which may affect all workers",
    };
    if worker.ejected || worker.trouble.lasted >= LASTING {
        bad(CHECK, worker, remedy)
    } else {
        warn(CHECK, worker, remedy)
    }
}

fn finding(stall: &Stall) -> Finding {
    if let Some(remedy) = stall.remedy() {
        return bad(CHECK, stall_message(stall, None), remedy);
    }
    match stall.cause {
        StallCause::Throttled => {
            warn(CHECK, stall, "send fewer events to that account, or have its limit raised")
        }
        StallCause::Blocked => {
            warn(CHECK, stall, "see `keylane failed list`, then retry, replace or discard")
        }
        _ => bad(CHECK, stall, "fix the cause of the error; delivery then resumes by itself"),
    }
}
