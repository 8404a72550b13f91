//! Purges a store in the background, because responses can hold personal data, and must not outlive `keep`.

use std::{sync::Arc, time::Duration};

use keylane_sql::SqlDatabase;
use tokio::{runtime::Handle, time::sleep};

use super::SqlStore;

const INTERVAL: Duration = Duration::from_secs(60);

pub(super) fn start<DB: SqlDatabase>(store: &SqlStore<DB>) {
    let Ok(runtime) = Handle::try_current() else { return };
    let (pool, shared) = (store.pool.clone(), Arc::downgrade(&store.shared));
    runtime.spawn(async move {
        loop {
            sleep(INTERVAL).await;
            let Some(shared) = shared.upgrade().filter(|_| !pool.is_closed()) else { return };
            if let Err(error) = (SqlStore { pool: pool.clone(), shared }).purge().await {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(target: "keylane_web", error, "expired responses were not purged; retrying in a minute");
            }
        }
    });
}
