//! Deduplication in Redis.

mod tokens;

use std::{
    fmt,
    ops::RangeInclusive,
    sync::{Arc, LazyLock},
    time::Duration,
};

use redis::{
    RedisError, Script,
    aio::{ConnectionLike, ConnectionManager},
};
use tokio::time::{sleep, timeout};

use self::tokens::Tokens;
use crate::{blame::Blame, core::Shared, error::InboxError, once::Once};

static STEP: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("redis.lua")));
const DAY: Duration = Duration::from_secs(86_400);
const TIMES: RangeInclusive<Duration> = Duration::from_secs(1)..=DAY.saturating_mul(365);

/// Skips duplicate messages by remembering their event ids in Redis.
///
/// This is **weaker than [`Inbox`](crate::Inbox)**, because the effect and its marker do not commit together. The effect
/// is repeated if the consumer crashes between them, if Redis loses the marker (a restart, a failover, an eviction), or
/// if a duplicate arrives after the retention. A message is never skipped unless its work has succeeded.
#[derive(Clone)]
#[must_use]
pub struct RedisInbox<C = ConnectionManager> {
    connection: C,
    lease: Duration,
    retention: Duration,
    tokens: Arc<Tokens>,
}

/// Why [`RedisInbox::process`] did not complete a message. Let the broker redeliver it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RedisInboxError<E> {
    /// The work failed, and may run again.
    #[error("the work failed: {0:#}")]
    Work(E),
    /// Another consumer is working on the message.
    #[error("the message is in progress: another consumer holds it for {left:?}{}", Blame::Holder)]
    InProgress {
        /// The rest of its lease.
        left: Duration,
    },
    /// The lease expired and another consumer took the message. The work was cancelled.
    #[error("the lease expired, and another consumer took the message{}", Blame::Holder)]
    Lost,
    /// Redis failed or did not respond. The work has not run.
    #[error("inbox: Redis: {0}{blame}", blame = Blame::Store)]
    Redis(#[from] RedisError),
    /// The event id or the group is empty or too long.
    #[error(transparent)]
    Inbox(#[from] InboxError),
}

impl<C> fmt::Debug for RedisInbox<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisInbox")
            .field("lease", &self.lease)
            .field("retention", &self.retention)
            .finish_non_exhaustive()
    }
}

impl<C: ConnectionLike + Clone> RedisInbox<C> {
    /// An inbox with a lease of 30 seconds and a retention of 7 days.
    pub fn new(connection: C) -> Self {
        Self {
            connection,
            lease: Duration::from_secs(30),
            retention: 7 * DAY,
            tokens: Arc::new(Tokens::new()),
        }
    }

    /// Sets how long a crashed consumer holds a message. Each call to Redis may take a third of it.
    ///
    /// # Errors
    /// It is not between 1 second and 1 day.
    pub fn lease(self, lease: Duration) -> Result<Self, InboxError> {
        (*TIMES.start()..=DAY)
            .contains(&lease)
            .then_some(Self { lease, ..self })
            .ok_or(InboxError::Lease { lease })
    }

    /// Sets how long a consumed message is remembered.
    ///
    /// # Errors
    /// It is not between 1 second and 365 days.
    pub fn retention(self, retention: Duration) -> Result<Self, InboxError> {
        TIMES
            .contains(&retention)
            .then_some(Self { retention, ..self })
            .ok_or(InboxError::Retention { retention })
    }

    /// Runs the work unless the group has consumed the message, and renews the lease meanwhile. Work that succeeded is
    /// reported as done even if its marker cannot be written, because a redelivery would repeat it.
    ///
    /// # Errors
    /// [`RedisInboxError`].
    ///
    /// # Cancel safety
    /// If it is dropped, this inbox and its clones can process the message again at once, and others after the lease.
    pub async fn process<T, E>(
        &self,
        event_id: &str,
        group: &str,
        work: impl AsyncFnOnce() -> Result<T, E>,
    ) -> Result<Once<T>, RedisInboxError<E>> {
        Shared::check(group, &[event_id])?;
        // The length keeps a colon in the group from being mistaken for the separator.
        let key = format!("keylane:inbox:{}:{group}:{event_id}", group.len());
        let token = self.tokens.issue();
        match self.hold(&key, &token.text).await? {
            (state, _) if state == "ours" => {}
            (state, _) if state == "done" => return Ok(Once::Seen),
            (_, left) => return Err(RedisInboxError::InProgress { left: Duration::from_millis(left) }),
        }
        let result = tokio::select! {
            biased;
            result = work() => result,
            () = self.renew_until_lost(&key, &token.text) => return Err(RedisInboxError::Lost),
        };
        let step = if result.is_ok() { "complete" } else { "release" };
        if let Err(error) = self.step(&key, step, &token.text, self.retention).await {
            tracing::warn!(target: "keylane_inbox", event_id, group, %error, "the outcome was not written to Redis");
        }
        result.map(Once::Done).map_err(RedisInboxError::Work)
    }

    async fn hold(&self, key: &str, token: &str) -> Result<(String, u64), RedisError> {
        let (holder, left) = self.step(key, "hold", token, self.lease).await?;
        if !self.tokens.is_abandoned(&holder) {
            return Ok((holder, left));
        }
        self.step(key, "release", &holder, self.lease).await?;
        self.step(key, "hold", token, self.lease).await
    }

    async fn renew_until_lost(&self, key: &str, token: &str) {
        loop {
            sleep(self.lease / 3).await;
            if self.step(key, "hold", token, self.lease).await.is_ok_and(|(state, _)| state != "ours") {
                return;
            }
        }
    }

    async fn step(
        &self,
        key: &str,
        step: &str,
        token: &str,
        ttl: Duration,
    ) -> Result<(String, u64), RedisError> {
        let (mut call, mut connection) = (STEP.key(key), self.connection.clone());
        call.arg(step).arg(token).arg(ttl.as_millis().to_string());
        let result = timeout(self.lease / 3, call.invoke_async(&mut connection))
            .await
            .map_err(std::io::Error::from)?;
        // A manager would stay on a demoted primary until that hangs up. Other connections might never reconnect.
        let is_demoted =
            result.as_ref().is_err_and(|error: &RedisError| error.to_string().contains("read only replica"));
        if is_demoted && std::any::type_name::<C>() == std::any::type_name::<ConnectionManager>() {
            drop(timeout(self.lease / 3, redis::cmd("QUIT").exec_async(&mut connection)).await);
        }
        result
    }
}
