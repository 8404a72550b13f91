//! The result of a check.

use std::time::Duration;

use keylane::sqlx;

/// The time limit of one check.
pub(super) const LIMIT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Ok,
    Warn,
    Bad,
}

impl Level {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Bad => "BAD",
        }
    }
}

pub(super) struct Finding {
    pub(super) check: &'static str,
    pub(super) level: Level,
    pub(super) message: String,
    pub(super) remedy: Option<String>,
}

pub(super) type Checked = Result<Finding, sqlx::Error>;

pub(super) fn ok(check: &'static str, message: impl ToString) -> Finding {
    Finding { check, level: Level::Ok, message: message.to_string(), remedy: None }
}

pub(super) fn warn(check: &'static str, message: impl ToString, remedy: impl ToString) -> Finding {
    Finding { level: Level::Warn, remedy: Some(remedy.to_string()), ..ok(check, message) }
}

pub(super) fn bad(check: &'static str, message: impl ToString, remedy: impl ToString) -> Finding {
    Finding { level: Level::Bad, ..warn(check, message, remedy) }
}

/// A check that cannot run is a warning, and never a pass.
pub(super) async fn limited(check: &'static str, work: impl Future<Output = Checked>) -> Finding {
    match tokio::time::timeout(LIMIT, work).await {
        Ok(Ok(finding)) => finding,
        Ok(Err(error)) => {
            let message = format!("not checked: {error}");
            warn(check, message, "grant the privilege if the error names one; otherwise run doctor again")
        }
        Err(_) => {
            warn(check, format!("not checked: no response within {LIMIT:?}"), "look for locks and load")
        }
    }
}
