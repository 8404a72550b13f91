//! Samples the outbox on demand. All viewers share one sample, and an unwatched dashboard runs no queries.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use keylane::{
    admin::{Admin, Count, Filter, InstanceId, Overview, StopReason, StoppedLane},
    partition::PartitionSet,
};
use tokio::{sync::Mutex, time::Instant};

use crate::{chart::WINDOW, problem::Problem};

const MAX_AGE: Duration = Duration::from_secs(1);
/// Shorter than the timeout of `live.js`, so that a silent database is not mistaken for a silent dashboard.
const TIMEOUT: Duration = Duration::from_secs(10);
/// More marks would cover the map and single out nothing.
pub(crate) const MARKED_KEYS: usize = 24;

#[derive(Clone, Copy)]
pub(crate) struct Point {
    pub(crate) at: Instant,
    pub(crate) per_second: f64,
    pub(crate) errors_per_second: f64,
    pub(crate) pending: u64,
    pub(crate) held: u64,
}

pub(crate) struct Sample {
    pub(crate) at: Instant,
    pub(crate) overview: Overview,
    /// The partitions of the blocked keys that hold the most records.
    pub(crate) blocked: PartitionSet,
    pub(crate) history: VecDeque<Point>,
    /// Selects a worker's letter and colour, which it keeps while others come and go.
    pub(crate) slots: HashMap<InstanceId, usize>,
}

#[derive(Default)]
pub(crate) struct Monitor(Mutex<State>);

#[derive(Default)]
struct State {
    /// Errors are cached too, or viewers would queue for one timeout each.
    latest: Option<(Instant, Result<Arc<Sample>, Problem>)>,
    history: VecDeque<Point>,
    slots: HashMap<InstanceId, usize>,
}

impl Monitor {
    pub(crate) async fn sample(&self, admin: &Admin) -> Result<Arc<Sample>, Problem> {
        let mut state = self.0.lock().await;
        if let Some((at, sample)) = &state.latest
            && at.elapsed() < MAX_AGE
        {
            return sample.clone();
        }
        let sample = tokio::time::timeout(TIMEOUT, state.refresh(admin))
            .await
            .unwrap_or_else(|_| Err(Problem::outage(format!("no response within {TIMEOUT:?}"))));
        state.latest = Some((Instant::now(), sample.clone()));
        sample
    }

    /// Makes the next page show the effect of an action.
    pub(crate) async fn invalidate(&self) {
        self.0.lock().await.latest = None;
    }
}

impl State {
    async fn refresh(&mut self, admin: &Admin) -> Result<Arc<Sample>, Problem> {
        let overview = admin.overview().await?;
        let stopped = match overview.blocked_keys {
            Count { value: 0, capped: false, .. } => Vec::new(),
            _ => admin.most_held(&Filter::all(), MARKED_KEYS).await?.items,
        };
        let blocked =
            stopped.iter().filter(|lane| needs_operator(lane)).map(|it| it.lane.partition).collect();

        let at = Instant::now();
        self.history.retain(|point| at - point.at < WINDOW);
        self.history.push_back(Point {
            at,
            per_second: overview.activity.per_second,
            errors_per_second: overview.activity.errors_per_second,
            pending: overview.backlog.pending.value,
            held: overview.backlog.held.value,
        });
        self.assign_slots(overview.workers.iter().map(|worker| worker.instance.id).collect());
        Ok(Arc::new(Sample {
            at,
            overview,
            blocked,
            history: self.history.clone(),
            slots: self.slots.clone(),
        }))
    }

    fn assign_slots(&mut self, mut workers: Vec<InstanceId>) {
        workers.sort_unstable();
        self.slots.retain(|id, _| workers.contains(id));
        workers.retain(|id| !self.slots.contains_key(id));
        let taken: Vec<usize> = self.slots.values().copied().collect();
        self.slots.extend(workers.into_iter().zip((0..).filter(|slot| !taken.contains(slot))));
    }
}

pub(crate) fn needs_operator(lane: &StoppedLane) -> bool {
    matches!(lane.reason, StopReason::Blocked | StopReason::Unroutable)
}
