//! Finds the primary through Redis Sentinel.
//!
//! The sentinels are asked regularly and not only after errors, because a demoted primary accepts writes for another ten
//! seconds, and loses them. The redis crate's own client takes their answers in order, so one frozen sentinel would block it.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use redis::RedisError;
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, timeout},
};

use super::{
    election::{Vote, choose, has_majority},
    node::{CONNECTION_TIMEOUT, Node},
    sentinel_url::SentinelUrl,
};
use crate::throttle::Throttle;

const REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// How long calls wait for a refresh before they use the known primary. A later answer still counts.
const REFRESH_WAIT: Duration = Duration::from_millis(100);
/// The longest that the first answer waits for a majority. Calls with a short limit wait less.
const MAJORITY_WAIT: Duration = Duration::from_secs(1);
/// All processes reconnect while the primary is down, and must not burden the sentinels then.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
const NO_RESPONSE: &str = "no response";

type Announcement = Vote<Arc<Node>>;

pub(super) struct Sentinels {
    url: SentinelUrl,
    state: watch::Sender<State>,
    /// Whether a call has succeeded. Until then, the choice of the primary is only a guess, and is made anew each time.
    is_confirmed: AtomicBool,
    outage_warnings: Throttle,
    doubt_warnings: Throttle,
}

struct State {
    chosen: Option<Announcement>,
    asked_at: Option<Instant>,
    /// The answers that calls still wait for. The first one that names the chosen primary is enough.
    awaited: usize,
    /// By sentinel.
    queries: Vec<Query>,
}

#[derive(Default)]
struct Query {
    task: Option<JoinHandle<()>>,
    last_answer: Option<Result<Announcement, String>>,
}

impl State {
    fn votes(&self) -> Vec<&Announcement> {
        self.queries.iter().filter_map(|query| query.last_answer.as_ref()?.as_ref().ok()).collect()
    }

    /// Whether a choice need not wait for further answers.
    fn can_choose(&self) -> bool {
        let votes = self.votes();
        self.chosen.is_some()
            || self.queries.iter().all(|query| query.last_answer.is_some())
            || votes.iter().any(|vote| has_majority(&vote.primary, &votes, self.queries.len()))
    }
}

impl Sentinels {
    pub(super) fn new(url: SentinelUrl) -> Self {
        let queries = url.sentinels.iter().map(|_| Query::default()).collect();
        Self {
            url,
            state: watch::Sender::new(State { chosen: None, asked_at: None, awaited: 0, queries }),
            is_confirmed: AtomicBool::new(false),
            outage_warnings: Throttle::default(),
            doubt_warnings: Throttle::default(),
        }
    }

    /// A call to the chosen primary has succeeded.
    pub(super) fn confirm(&self) {
        self.is_confirmed.store(true, Relaxed);
    }

    /// `limit` is that of the whole call.
    pub(super) async fn primary(self: &Arc<Self>, limit: Duration) -> Result<Arc<Node>, String> {
        let mut wait = limit;
        self.state.send_if_modified(|state| {
            let asked_at = self.refresh(state, limit);
            if state.chosen.is_some() {
                wait = REFRESH_WAIT.min(limit / 4).saturating_sub(asked_at.elapsed());
            }
            false
        });
        if !wait.is_zero() {
            drop(timeout(wait, self.state.subscribe().wait_for(|state| state.awaited == 0)).await);
        }
        let state = self.state.borrow();
        state.chosen.as_ref().map(|chosen| Arc::clone(&chosen.primary)).ok_or_else(|| self.problem(&state))
    }

    /// Asks all sentinels that have no query in flight, if that is due. Returns when they were last asked.
    fn refresh(self: &Arc<Self>, state: &mut State, limit: Duration) -> Instant {
        if let Some(at) = state.asked_at.filter(|at| at.elapsed() < REFRESH_INTERVAL) {
            return at;
        }
        state.awaited = state.queries.len();
        for (index, query) in state.queries.iter_mut().enumerate() {
            if query.task.as_ref().is_none_or(JoinHandle::is_finished) {
                query.task = Some(tokio::spawn(Arc::clone(self).update(index, limit)));
            }
        }
        *state.asked_at.insert(Instant::now())
    }

    async fn update(self: Arc<Self>, index: usize, limit: Duration) {
        let sentinel = &self.url.sentinels[index];
        let answer = self.ask(sentinel, limit.max(CONNECTION_TIMEOUT)).await;
        self.state.send_modify(|state| state.queries[index].last_answer = Some(answer.clone()));
        let Ok(vote) = answer else { return self.state.send_modify(|state| self.failed(state)) };
        drop(timeout(MAJORITY_WAIT.min(limit / 4), self.state.subscribe().wait_for(State::can_choose)).await);
        let mut agrees = false;
        self.state.send_modify(|state| {
            self.elect(state);
            agrees = state.chosen.as_ref().is_some_and(|chosen| chosen.primary == vote.primary);
            state.awaited = if agrees { 0 } else { state.awaited.saturating_sub(1) };
        });
        if agrees && vote.is_sound && !vote.is_isolated {
            return;
        }
        // Its name may stand for several sentinels.
        sentinel.disconnect_after(RECONNECT_INTERVAL);
        if self.doubt_warnings.allows() {
            let problem = if vote.is_isolated {
                "knows no other sentinel, so it cannot reach its quorum"
            } else if vote.is_sound {
                "the others disagree"
            } else {
                "reports it as down or as a replica"
            };
            tracing::warn!(
                target: "keylane_web", sentinel = %sentinel.address(), address = %vote.primary.address(),
                "a sentinel names a Redis primary, but {problem} (logged once a minute)"
            );
        }
    }

    fn failed(&self, state: &mut State) {
        state.awaited = state.awaited.saturating_sub(1);
        if state.chosen.is_some() && state.votes().is_empty() && self.outage_warnings.allows() {
            tracing::warn!(target: "keylane_web", error = self.problem(state), "keeping the known Redis primary");
        }
    }

    fn elect(&self, state: &mut State) {
        let known = state.chosen.as_ref().filter(|_| self.is_confirmed.load(Relaxed));
        let Some(mut chosen) = choose(known, &state.votes(), state.queries.len()).cloned() else { return };
        match state.chosen.take().filter(|before| before.primary == chosen.primary) {
            // That one has the connection.
            Some(before) => chosen.primary = before.primary,
            None => {
                tracing::info!(target: "keylane_web", address = %chosen.primary.address(), "using this Redis primary")
            }
        }
        state.chosen = Some(chosen);
    }

    async fn ask(&self, sentinel: &Node, limit: Duration) -> Result<Announcement, String> {
        let command = |name| redis::cmd("SENTINEL").arg(name).arg(&self.url.service).clone();
        // During a failover, the first reply has the new epoch, but still the old address and its state.
        let send = |mut connection| async move {
            let details: HashMap<String, String> = command("MASTER").query_async(&mut connection).await?;
            let address: (String, u16) =
                command("GET-MASTER-ADDR-BY-NAME").query_async(&mut connection).await?;
            let detail = |name: &str| details.get(name).map_or("", String::as_str);
            let is_same = detail("ip") == address.0 && detail("port").parse() == Ok(address.1);
            let is_unfit = detail("flags").contains("s_down") || detail("role-reported") == "slave";
            Ok(Announcement {
                primary: Arc::new(self.url.primary_at(&address.0, address.1)?),
                epoch: detail("config-epoch").parse().unwrap_or(0),
                is_sound: !(is_same && is_unfit),
                is_isolated: detail("num-other-sentinels") == "0" && detail("quorum") != "1",
            })
        };
        sentinel.call(limit, send).await.map_err(|_| NO_RESPONSE)?.map_err(|error| explained(&error))
    }

    fn problem(&self, state: &State) -> String {
        let errors = self.url.sentinels.iter().zip(&state.queries).filter_map(|(sentinel, query)| {
            let error = match &query.last_answer {
                Some(answer) => answer.as_ref().err()?,
                None => NO_RESPONSE,
            };
            Some(format!("{}: {error}", sentinel.address()))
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
