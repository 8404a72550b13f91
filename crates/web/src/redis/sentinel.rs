//! Finds the primary through Redis Sentinel.
//!
//! The sentinels are asked regularly and not only after errors, because a demoted primary accepts writes for another ten
//! seconds, and loses them. The redis crate's own client takes their answers in order, so one frozen sentinel would block it.

use std::{collections::HashMap, sync::Arc, time::Duration};

use redis::RedisError;
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, timeout},
};

use super::{
    node::{CONNECTION_TIMEOUT, Node},
    sentinel_url::SentinelUrl,
};
use crate::throttle::Throttle;

const REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// How long calls wait for a refresh before they use the known primary. A later answer still counts.
const REFRESH_WAIT: Duration = Duration::from_millis(100);
const NO_RESPONSE: &str = "no response";

pub(super) struct Sentinels {
    url: SentinelUrl,
    state: watch::Sender<State>,
    warnings: Throttle,
}

struct State {
    primary: Option<Arc<Node>>,
    asked_at: Option<Instant>,
    /// The answers that calls still wait for. The first one that names a primary is enough.
    awaited: usize,
    /// By sentinel.
    queries: Vec<Query>,
}

struct Query {
    task: Option<JoinHandle<()>>,
    last_answer: Result<Announcement, String>,
}

struct Announcement {
    /// Grows with each failover.
    epoch: u64,
    primary: Arc<Node>,
}

impl Sentinels {
    pub(super) fn new(url: SentinelUrl) -> Self {
        let queries =
            url.sentinels.iter().map(|_| Query { task: None, last_answer: Err(NO_RESPONSE.to_owned()) });
        let state = State { primary: None, asked_at: None, awaited: 0, queries: queries.collect() };
        Self { url, state: watch::Sender::new(state), warnings: Throttle::default() }
    }

    /// `limit` is that of the whole call.
    pub(super) async fn primary(self: &Arc<Self>, limit: Duration) -> Result<Arc<Node>, String> {
        let mut wait = limit;
        self.state.send_if_modified(|state| {
            let asked_at = self.refresh(state, limit);
            if state.primary.is_some() {
                wait = REFRESH_WAIT.min(limit / 4).saturating_sub(asked_at.elapsed());
            }
            false
        });
        if !wait.is_zero() {
            drop(timeout(wait, self.state.subscribe().wait_for(|state| state.awaited == 0)).await);
        }
        let state = self.state.borrow();
        state.primary.clone().ok_or_else(|| self.problem(&state))
    }

    /// Asks all sentinels that have no query in flight, if that is due. Returns when they were last asked.
    fn refresh(self: &Arc<Self>, state: &mut State, limit: Duration) -> Instant {
        if let Some(at) = state.asked_at.filter(|at| at.elapsed() < REFRESH_INTERVAL) {
            return at;
        }
        state.awaited = state.queries.len();
        for (index, query) in state.queries.iter_mut().enumerate() {
            if query.task.as_ref().is_none_or(JoinHandle::is_finished) {
                query.task =
                    Some(tokio::spawn(Arc::clone(self).update(index, limit.max(CONNECTION_TIMEOUT))));
            }
        }
        *state.asked_at.insert(Instant::now())
    }

    async fn update(self: Arc<Self>, index: usize, limit: Duration) {
        let answer = self.ask(&self.url.sentinels[index], limit).await;
        self.state.send_modify(|state| {
            state.awaited = if answer.is_ok() { 0 } else { state.awaited.saturating_sub(1) };
            state.queries[index].last_answer = answer;
            // A sentinel that is cut off from the others keeps naming the former primary.
            let answers = state.queries.iter().filter_map(|query| query.last_answer.as_ref().ok());
            let known = state.primary.as_deref().map(Node::address);
            match answers.max_by_key(|answer| answer.epoch) {
                Some(Announcement { primary, .. }) if known != Some(primary.address()) => {
                    tracing::info!(target: "keylane_web", address = %primary.address(), "using this Redis primary");
                    state.primary = Some(Arc::clone(primary));
                }
                None if known.is_some() && self.warnings.allows() => {
                    tracing::warn!(target: "keylane_web", error = self.problem(state), "keeping the known Redis primary");
                }
                _ => {}
            }
        });
    }

    async fn ask(&self, sentinel: &Node, limit: Duration) -> Result<Announcement, String> {
        let command = |name| redis::cmd("SENTINEL").arg(name).arg(&self.url.service).clone();
        // During a failover, the first reply has the new epoch, but still the old address.
        let send = |mut connection| async move {
            let details: HashMap<String, String> = command("MASTER").query_async(&mut connection).await?;
            let address: (String, u16) =
                command("GET-MASTER-ADDR-BY-NAME").query_async(&mut connection).await?;
            let epoch = details.get("config-epoch").and_then(|epoch| epoch.parse().ok()).unwrap_or(0);
            Ok(Announcement { epoch, primary: Arc::new(self.url.primary_at(&address.0, address.1)?) })
        };
        sentinel.call(limit, send).await.map_err(|_| NO_RESPONSE)?.map_err(|error| explained(&error))
    }

    fn problem(&self, state: &State) -> String {
        let errors = self.url.sentinels.iter().zip(&state.queries).filter_map(|(sentinel, query)| {
            Some(format!("{}: {}", sentinel.address(), query.last_answer.as_ref().err()?))
        });
        format!(
            "no sentinel names the primary of {:?} ({})",
            self.url.service,
            Vec::from_iter(errors).join("; ")
        )
    }
}

fn explained(error: &RedisError) -> String {
    if error.kind() == redis::ErrorKind::AuthenticationFailed || error.code() == Some("NOAUTH") {
        return "authentication failed: check sentinel_username and sentinel_password".to_owned();
    }
    error.to_string()
}
