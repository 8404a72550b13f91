//! Whether the service's pool may still have connections to a former primary.
//!
//! A frozen primary that wakes up accepts writes until its cluster stops it. A call there sees old data or loses its
//! connection, while a new connection shows no fault, so the attempt would count. Asking a connection for its server
//! takes a round trip, which is spent only after a failover.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use crate::rules::fetch::horizon::Server;

/// The default `max_lifetime` of sqlx's pools.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(30 * 60);

/// The server that the workers joined last, and when it replaced another.
#[derive(Default)]
pub(crate) struct FormerPrimary(Mutex<(Option<Server>, Option<Instant>)>);

impl FormerPrimary {
    pub(crate) fn joined(&self, server: Server) {
        let (last, replaced_at) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if last.replace(server).is_some_and(|last| last != server) {
            *replaced_at = Some(Instant::now());
        }
    }

    pub(crate) fn may_be_pooled(&self) -> bool {
        let (_, replaced_at) = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        replaced_at.is_some_and(|at| at.elapsed() < CONNECTION_LIFETIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connections_are_checked_only_for_their_lifetime_after_a_failover() {
        let former = FormerPrimary::default();
        let checks = [1, 1, 2, 2].map(|server| {
            former.joined(Server(server));
            former.may_be_pooled()
        });
        assert_eq!(checks, [false, false, true, true]);
        tokio::time::advance(CONNECTION_LIFETIME).await;
        assert!(!former.may_be_pooled());
    }
}
