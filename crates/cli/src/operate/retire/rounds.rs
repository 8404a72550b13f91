//! Discards until producers have noticed a retirement.

use std::time::Duration;

use keylane::{StoreError, admin::Admin};
use tokio::time::{Instant, sleep};

use crate::operate::Outcome;

const ROUND: Duration = Duration::from_millis(500);

/// Producers keep scheduling for `route_refresh` after a retirement, so this keeps discarding at least that long.
pub(super) async fn discard_in_rounds(
    admin: &Admin,
    route_refresh: Duration,
    round: impl AsyncFn() -> Result<(), StoreError>,
) -> Outcome {
    // Only workers report their setting, but they are usually the producers too.
    let workers = admin.overview().await?.workers;
    let route_refresh = workers.iter().map(|worker| worker.route_refresh).fold(route_refresh, Duration::max);
    let unlisted = Instant::now() + route_refresh;
    loop {
        let began = Instant::now();
        round().await?;
        if began >= unlisted {
            return Ok(());
        }
        // Each round reads the whole table.
        sleep(began.elapsed().min(route_refresh).max(ROUND)).await;
    }
}
