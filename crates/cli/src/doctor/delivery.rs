//! Whether records are getting through.

use keylane::admin::{Admin, Stall, StallCause};

use super::finding::{Finding, bad, ok, warn};

const CHECK: &str = "delivery";

/// Other checks report a database that cannot tell.
pub(super) async fn check(admin: &Admin) -> Vec<Finding> {
    match admin.overview().await {
        Ok(overview) if overview.stalls.is_empty() => vec![ok(CHECK, "no handler is stalled")],
        Ok(overview) => overview.stalls.iter().map(finding).collect(),
        Err(_) => Vec::new(),
    }
}

fn finding(stall: &Stall) -> Finding {
    match stall.cause {
        StallCause::Blocked => {
            warn(CHECK, stall, "see `keylane failed list`, then retry, replace or discard")
        }
        StallCause::Missing => bad(CHECK, stall, "deploy the handler, or retire it and discard its records"),
        _ => bad(CHECK, stall, "fix the cause of the error; delivery then resumes by itself"),
    }
}
