//! The workers in force, those that are about to take over from them, and those that are leaving.
//!
//! New settings take effect like a new version of a service: new workers join the cluster, and only then the old ones
//! finish their work and leave. So no record waits for a start, and none is lost.

use std::sync::Arc;

use keylane::{Finished, Running, ShutdownReport};
use tokio::{
    sync::watch,
    task::{JoinHandle, JoinSet},
};

use super::{
    database::Opened,
    guard,
    start::{Started, start},
};

/// The current workers, for health.
pub(crate) type InForce = watch::Receiver<Option<Arc<Running>>>;

/// How the workers have ended.
#[derive(Debug)]
pub(crate) enum Ended {
    /// All work under way was finished.
    Graceful,
    /// Work was left after `cluster.graceful_shutdown_timeout`.
    Forced { cancelled: usize },
    /// The first workers could not start.
    NotStarted(Box<dyn std::error::Error + Send + Sync>),
    /// The workers ended by themselves.
    Died(String),
}

pub(crate) struct Workers {
    current: Option<(Arc<Running>, Opened)>,
    starting: Option<(JoinHandle<Started>, Opened)>,
    leaving: JoinSet<Ended>,
    /// Watches the database of the current workers.
    guard: JoinSet<String>,
    in_force: watch::Sender<Option<Arc<Running>>>,
}

impl Workers {
    pub(crate) fn new() -> Self {
        Self {
            current: None,
            starting: None,
            leaving: JoinSet::new(),
            guard: JoinSet::new(),
            in_force: watch::Sender::new(None),
        }
    }

    pub(crate) fn health(&self) -> InForce {
        self.in_force.subscribe()
    }

    /// Begins to start workers. The start waits while the database is away. Workers that were still starting are
    /// dropped.
    pub(crate) fn begin(&mut self, opened: Opened) {
        let start = tokio::spawn(start(opened.clone()));
        if let Some((unwanted, opened)) = self.starting.replace((start, opened)) {
            self.leaving.spawn(give_up(unwanted, opened));
        }
    }

    /// Returns when the workers in force have ended by themselves, or when there are none and none can start.
    ///
    /// # Cancel safety
    /// Call it again.
    pub(crate) async fn run(&mut self) -> Ended {
        loop {
            tokio::select! {
                started = started(&mut self.starting) => {
                    if let Err(ended) = self.take_over(started).await {
                        return ended;
                    }
                }
                why = finished(self.current.as_ref()) => return why.into(),
                Some(Ok(problem)) = self.guard.join_next() => {
                    let shard = self.current.as_ref().and_then(|(_, opened)| opened.shard.as_deref());
                    tracing::error!(target: "keylane_relay", shard, problem, "the database is unusable; exiting");
                    return Ended::Died(problem);
                }
                Some(_) = self.leaving.join_next() => {}
            }
        }
    }

    async fn take_over(&mut self, started: Started) -> Result<(), Ended> {
        let Some((_, opened)) = self.starting.take() else { return Ok(()) };
        let running = match started {
            Ok(running) => Arc::new(running),
            Err(error) if self.current.is_none() => return Err(Ended::NotStarted(error)),
            Err(error) => {
                let problem = error.to_string();
                tracing::error!(target: "keylane_relay", problem, "the new workers cannot start; keeping the current ones");
                return Ok(());
            }
        };
        self.guard = JoinSet::from_iter([guard::watch(&opened)]);
        let instance = running.instance();
        tracing::info!(target: "keylane_relay", shard = opened.shard, %instance, "relay ready");
        self.in_force.send_replace(Some(Arc::clone(&running)));
        if let Some((old, opened)) = self.current.replace((running, opened)) {
            self.leaving.spawn(end(old, opened));
        }
        Ok(())
    }

    /// Ends all workers, and waits for those that are leaving.
    pub(crate) async fn stop(&mut self) -> Ended {
        if let Some((starting, opened)) = self.starting.take() {
            self.leaving.spawn(give_up(starting, opened));
        }
        if let Some((running, opened)) = self.current.take() {
            self.leaving.spawn(end(running, opened));
        }
        Ended::of_all(&mut self.leaving).await
    }
}

impl Ended {
    /// Waits for all that are leaving.
    pub(crate) async fn of_all(leaving: &mut JoinSet<Self>) -> Self {
        let (mut graceful, mut cancelled) = (true, 0);
        while let Some(ended) = leaving.join_next().await {
            match ended {
                Ok(Ended::Graceful | Ended::NotStarted(_)) => {}
                Ok(Ended::Forced { cancelled: more }) => {
                    graceful = false;
                    cancelled += more;
                }
                Ok(Ended::Died(_)) | Err(_) => graceful = false,
            }
        }
        if graceful { Ended::Graceful } else { Ended::Forced { cancelled } }
    }
}

impl From<Finished> for Ended {
    fn from(why: Finished) -> Self {
        match why {
            Finished::Shutdown { report } | Finished::Drained { report } => report.into(),
            Finished::Panicked { error } => Self::Died(error),
            other => Self::Died(format!("{other:?}")),
        }
    }
}

impl From<ShutdownReport> for Ended {
    fn from(report: ShutdownReport) -> Self {
        if report.graceful { Self::Graceful } else { Self::Forced { cancelled: report.cancelled } }
    }
}

async fn started(starting: &mut Option<(JoinHandle<Started>, Opened)>) -> Started {
    match starting {
        Some((start, _)) => start.await.unwrap_or_else(|error| Err(error.into())),
        None => std::future::pending().await,
    }
}

async fn finished(current: Option<&(Arc<Running>, Opened)>) -> Finished {
    match current {
        Some((running, _)) => running.finished().await,
        None => std::future::pending().await,
    }
}

/// Ends workers. If nobody else holds them, waits for their last task.
async fn end(running: Arc<Running>, opened: Opened) -> Ended {
    opened.token.cancel();
    let why = running.finished().await;
    if let Some(running) = Arc::into_inner(running) {
        running.shutdown().await;
    }
    why.into()
}

/// Workers that are still starting end at once.
async fn give_up(starting: JoinHandle<Started>, opened: Opened) -> Ended {
    opened.token.cancel();
    match starting.await {
        Ok(Ok(running)) => end(Arc::new(running), opened).await,
        _ => Ended::Graceful,
    }
}
