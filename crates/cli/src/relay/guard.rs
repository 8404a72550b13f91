//! Notices when running workers can no longer reach their database, in ways that only a restart can repair.

use std::{fs, path::Path, time::Duration};

use keylane::{failover::FailoverError, sqlx};
use tokio::time::{sleep, timeout};

use crate::database::Opened;

const INTERVAL: Duration = Duration::from_secs(5);
/// A login must be denied this many times in a row, because a rotation is not atomic.
const DENIALS: usize = 3;
const PAUSE: Duration = Duration::from_secs(1);

/// Resolves with the cause. It notes the state of the database when it is called, not when it is polled.
pub(super) fn watch(opened: &Opened) -> impl Future<Output = String> + use<> {
    let (opened, original) = (opened.clone(), opened.file.as_deref().and_then(identity));
    async move {
        loop {
            sleep(INTERVAL).await;
            let cause = match &opened.file {
                Some(path) => (original.is_some() && is_replaced(path, original)).then(|| {
                    format!("the database file {} was replaced or removed: restart the relay", path.display())
                }),
                None => denial(&opened).await,
            };
            if let Some(cause) = cause {
                return cause;
            }
        }
    }
}

/// Open connections keep using the old file, which producers no longer write to.
fn is_replaced(path: &Path, original: Option<(u64, u64)>) -> bool {
    identity(path)
        .map_or_else(|| path.try_exists().is_ok_and(|exists| !exists), |found| Some(found) != original)
}

#[cfg(unix)]
fn identity(path: &Path) -> Option<(u64, u64)> {
    use std::os::unix::fs::MetadataExt;
    fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}

/// Windows does not let an open database be replaced.
#[cfg(not(unix))]
fn identity(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|_| (0, 0))
}

/// Open connections outlive a changed password. Workers then fetch on those, but cannot open one to record outcomes.
async fn denial(opened: &Opened) -> Option<String> {
    let mut cause = None;
    for _ in 0..DENIALS {
        if cause.is_some() {
            opened.outbox.renew_password().await;
            sleep(PAUSE).await;
        }
        match timeout(INTERVAL, opened.outbox.connect()).await {
            Ok(Err(FailoverError::Pool(sqlx::Error::Database(error))))
                if is_about_login(error.code().as_deref(), error.message()) =>
            {
                cause = Some(error);
            }
            // A restart does not help with an outage.
            _ => return None,
        }
    }
    if opened.has_password_source {
        // A restart would read the same password.
        let error = cause?.to_string();
        tracing::warn!(target: "keylane_relay", error, "the database rejects new connections; waiting for the password's source to change");
        return None;
    }
    let remedy =
        "restart the relay with the current password, or set relay.password_file or relay.password_command";
    cause.map(|error| format!("the database rejects new connections ({error}): {remedy}"))
}

/// Class 28 is invalid authorization, on PostgreSQL and MySQL alike. PgBouncer has one code for all its errors.
fn is_about_login(code: Option<&str>, message: &str) -> bool {
    code.is_some_and(|code| {
        code.starts_with("28") || code == "08P01" && message.contains("authentication failed")
    })
}
