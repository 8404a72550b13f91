//! The wait of a migration for its database.

use std::{fmt::Display, time::Duration};

use tokio::time::{Instant, sleep};

const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// Repeats an attempt for up to a minute while it fails with a transient error, and logs once that it does.
pub async fn when_available<T, E: Display, F: Future<Output = Result<T, E>>>(
    attempt: impl Fn() -> F,
    is_transient: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let (began, mut has_logged) = (Instant::now(), false);
    loop {
        match attempt().await {
            Err(error) if is_transient(&error) && began.elapsed() < LONGEST_WAIT => {
                if !std::mem::replace(&mut has_logged, true) {
                    tracing::warn!(target: "keylane", error = %error, "waiting up to {LONGEST_WAIT:?} for the database");
                }
            }
            result => return result,
        }
        sleep(Duration::from_secs(1)).await;
    }
}
