//! Frees keys whose claim got no reply, so that a repeat need not wait for the lease.
//!
//! No handler has run for them and they expire anyway, so this work is limited however many requests fail.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Mutex, Notify, Semaphore},
    time::{Instant, sleep, timeout_at},
};

use super::{Claim, IdempotencyStore};

/// Pauses between the attempts to write to the store.
pub(super) const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(1);
const MOST_CLAIMS: usize = 1_000;
pub(super) const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

pub(super) struct UnconfirmedClaims {
    capacity: Semaphore,
    /// The pause after the next failure. It is locked during each attempt, so the store gets one at a time.
    backoff: Mutex<Duration>,
    abandoned: Notify,
}

impl UnconfirmedClaims {
    pub(super) fn new() -> Self {
        Self {
            capacity: Semaphore::new(MOST_CLAIMS),
            backoff: Mutex::new(SHORTEST_PAUSE),
            abandoned: Notify::new(),
        }
    }

    /// Leaves the claims that are waiting now to expire.
    pub(super) fn abandon(&self) {
        self.abandoned.notify_waiters();
    }

    pub(super) async fn free(
        self: Arc<Self>,
        store: Arc<dyn IdempotencyStore>,
        claim: Claim,
        expires_at: Instant,
    ) {
        let Ok(_permit) = self.capacity.try_acquire() else { return };
        let attempts = async {
            sleep(SHORTEST_PAUSE).await;
            loop {
                let mut pause = self.backoff.lock().await;
                if Instant::now() >= expires_at {
                    return;
                }
                // A custom store may have no timeout of its own.
                if let Ok(Ok(_)) = timeout_at(expires_at, store.free(&claim)).await {
                    *pause = SHORTEST_PAUSE;
                    return;
                }
                sleep(*pause).await;
                *pause = (*pause * 2).min(LONGEST_PAUSE);
            }
        };
        tokio::select! {
            biased;
            () = self.abandoned.notified() => {}
            () = attempts => {}
        }
    }
}
