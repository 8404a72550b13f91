//! Starts the workers of one database, and decides which errors to wait out.

use std::{error::Error, time::Duration};

use keylane::{Running, failover::FailoverError};
use tokio::time::sleep;

use super::database::Opened;

const RETRY: Duration = Duration::from_secs(2);

pub(super) type Started = Result<Running, Box<dyn Error + Send + Sync>>;

/// A setup error ends a relay with one database. A shard keeps trying, because the others must keep running.
pub(super) async fn start(opened: Opened) -> Started {
    let mut logged = String::new();
    loop {
        let error = match attempt(&opened).await {
            Ok(running) => return Ok(running),
            Err(error) => error,
        };
        let is_failover = matches!(error.downcast_ref(), Some(FailoverError::NoPrimary(_)));
        if opened.token.is_cancelled() || opened.shard.is_none() && !is_failover {
            return Err(error);
        }
        let problem = error.to_string();
        if problem != logged {
            tracing::error!(target: "keylane_relay", shard = opened.shard, problem, "the workers cannot start; retrying");
            logged = problem;
        }
        opened.token.run_until_cancelled(sleep(RETRY)).await;
    }
}

async fn attempt(opened: &Opened) -> Started {
    opened.token.run_until_cancelled(opened.outbox.follow()).await.ok_or("the relay is stopping")??;
    Ok(opened.outbox.start().await?)
}
