//! The error of a handler.

use std::{borrow::Cow, error::Error, fmt, sync::Arc, time::Duration};

use crate::{
    rules::{
        outage::verdict::Postponed,
        retry::{Fault, RetryPolicy},
    },
    support::unwind::caught,
};

mod context;
mod failure;
mod source;
mod wrapped;

pub use failure::Failure;
use source::{Source, text_of};

/// An error that declares how it is retried.
///
/// Return the type itself from an `#[outbox_handler]`, or convert it with [`HandlerError::classified`]. Converted by `?`,
/// into a [`HandlerError`] or an `anyhow::Error`, it becomes an ordinary error, and these methods are never called.
///
/// ```
/// # use std::time::Duration;
/// use keylane::{ClassifiedError, HandlerError};
///
/// #[derive(Debug, thiserror::Error)]
/// enum MailError {
///     #[error("no such address")]
///     NoSuchAddress,
///     #[error("the server is busy")]
///     Busy,
/// }
///
/// impl ClassifiedError for MailError {
///     fn is_permanent(&self) -> bool {
///         matches!(self, Self::NoSuchAddress)
///     }
///
///     fn retry_after(&self) -> Option<Duration> {
///         matches!(self, Self::Busy).then_some(Duration::from_secs(30))
///     }
/// }
///
/// assert!(HandlerError::classified(MailError::NoSuchAddress).fault().permanent);
/// ```
pub trait ClassifiedError: Error + Send + Sync + 'static {
    /// The class that `retry_on` and `never_on` lists name, such as `"timeout"`.
    fn class(&self) -> Option<&'static str> {
        None
    }

    /// Whether no retry can succeed. If so, the policy is not asked.
    fn is_permanent(&self) -> bool {
        false
    }

    /// The delay until the next attempt, such as the `Retry-After` of a server.
    fn retry_after(&self) -> Option<Duration> {
        None
    }

    /// Whether the handler's target is unreachable, so that no attempt counts; see
    /// [`HandlerError::unavailable`].
    fn is_unavailable(&self) -> bool {
        false
    }
}

/// A failed attempt. `?` turns any error into one. The handler's policy then decides about retries.
///
/// `?` drops the meaning of a [`ClassifiedError`]. Keep it with `.map_err(HandlerError::classified)?`.
///
/// ```
/// # use std::time::Duration;
/// use keylane::HandlerError;
///
/// fn send(address: &str) -> Result<(), HandlerError> {
///     let port = address.parse::<u16>()?; // any error: the policy decides
///     match port {
///         0 => Err(HandlerError::permanent("port 0 cannot be reached")),
///         25 => Err(HandlerError::new("busy").class("busy").retry_after(Duration::from_secs(30))),
///         _ => Err(HandlerError::new("connection refused").uncounted(Duration::from_secs(5))),
///     }
/// }
/// # assert!(send("0").is_err() && send("x").is_err());
/// ```
pub struct HandlerError(Box<Facts>);

/// What is known of a failed attempt. Boxed, so that the result of a call that succeeds is one word: it is
/// moved several times.
struct Facts {
    source: Source,
    /// The causes of a wrapped `HandlerError`, which its wrappers cannot name as their source.
    hidden_causes: Vec<String>,
    meaning: Meaning,
}

/// What an error means for its record.
#[derive(Clone)]
struct Meaning {
    class: Option<Cow<'static, str>>,
    permanent: bool,
    unavailable: bool,
    /// Whether an unavailable target is only a guess, which its other calls can refute.
    is_refutable: bool,
    retry_after: Option<Duration>,
    /// Whether the target has asked for the delay, and so is up.
    is_pacing: bool,
    postponed: Option<Postponed>,
    policy: Option<Arc<RetryPolicy>>,
    kind: FailureKind,
}

/// What ended an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FailureKind {
    /// The handler returned an error.
    Error,
    /// The handler took longer than its timeout.
    Timeout,
    /// The handler panicked.
    Panic,
    /// The payload could not be decoded into the handler's event.
    Decode,
    /// The deadline of the record had passed, and the handler was not called.
    Expired,
}

impl FailureKind {
    /// The word used in logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Timeout => "timeout",
            Self::Panic => "panic",
            Self::Decode => "decode",
            Self::Expired => "expired",
        }
    }
}

impl HandlerError {
    /// An error that the retry policy decides about. If it wraps a `HandlerError` and shows it in its message, as
    /// [`TransactionError`](crate::TransactionError) and the errors of the inbox do, it means what that one means.
    pub fn new(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        let source = Source(Some(error.into()));
        let (meaning, hidden_causes) = wrapped::within(&source).unwrap_or((Meaning::ORDINARY, Vec::new()));
        Self(Box::new(Facts { source, hidden_causes, meaning }))
    }

    /// An error that no retry can fix: the fallback handler is called, or the record is FAILED.
    pub fn permanent(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        let mut error = Self::new(error);
        error.0.meaning.permanent = true;
        error
    }

    /// Converts an `anyhow` error. A `HandlerError` inside it keeps its effect on retries, even under added
    /// context. The attribute macros do this for you.
    ///
    /// ```
    /// # use keylane::HandlerError;
    /// let error = anyhow::anyhow!(HandlerError::permanent("declined")).context("billing");
    /// assert!(HandlerError::from_anyhow(error).fault().permanent);
    /// ```
    pub fn from_anyhow(error: anyhow::Error) -> Self {
        Self::new(error)
    }

    /// An error that declares how it is retried. If it wraps a `HandlerError` that does so too, such as one from
    /// [`sends_to`](crate::Delivery::sends_to), that one decides.
    pub fn classified<E: ClassifiedError>(error: E) -> Self {
        let (unavailable, retry_after) = (error.is_unavailable(), error.retry_after());
        let meaning = Meaning {
            class: error.class().map(Cow::Borrowed),
            permanent: error.is_permanent(),
            unavailable,
            retry_after,
            is_pacing: retry_after.is_some() && !unavailable,
            ..Meaning::ORDINARY
        };
        let mut error = Self::new(error);
        let wrapped = error.0.meaning.clone();
        let class = meaning.class.clone().or_else(|| wrapped.class.clone());
        error.0.meaning = Meaning { class, ..if wrapped.decides_retries() { wrapped } else { meaning } };
        error
    }

    /// The handler's target is unreachable (a broker, a mail server). No attempt counts, the lane waits, and
    /// the record is tried again `after` this time, at least 100 ms and within the limit of [`retry_after`](Self::retry_after).
    /// Once the record has waited for the policy's `max_unavailable`, the failure counts like any other. After
    /// the policy's `unavailable_alarm` an alarm is raised.
    ///
    /// ```
    /// # use std::time::Duration;
    /// use keylane::HandlerError;
    ///
    /// fn publish(connected: bool) -> Result<(), HandlerError> {
    ///     if !connected {
    ///         return Err(HandlerError::unavailable(Duration::from_secs(5)));
    ///     }
    ///     Ok(())
    /// }
    /// # assert!(publish(false).is_err());
    /// ```
    pub fn unavailable(after: Duration) -> Self {
        Self::new("the target is unavailable").uncounted(after)
    }

    /// Makes this error uncounted as [`HandlerError::unavailable`] is, with this error's text.
    #[must_use]
    pub fn uncounted(mut self, after: Duration) -> Self {
        (self.0.meaning.unavailable, self.0.meaning.retry_after) = (true, Some(after));
        self
    }

    /// Puts the record off because it is not its turn, as when its destination has no free slot. The handler is called again
    /// `after` this time, at least 100 ms and at most the policy's `max_delay`. This is no failure: the record stays pending,
    /// nothing is logged, and `max_unavailable` does not begin.
    ///
    /// ```
    /// # use keylane::HandlerError;
    /// let error = HandlerError::new("the tenant has ten calls in flight").deferred(std::time::Duration::from_secs(1));
    /// ```
    #[must_use]
    pub fn deferred(self, after: Duration) -> Self {
        self.postponed_for(Postponed::Turn, after)
    }

    pub(crate) fn postponed_for(mut self, reason: Postponed, after: Duration) -> Self {
        self.0.meaning.postponed = Some(reason);
        self.uncounted(after)
    }

    pub(crate) fn postponed(&self) -> Option<Postponed> {
        self.0.meaning.postponed.filter(|_| !self.0.meaning.permanent)
    }

    /// Makes an [`uncounted`](Self::uncounted) error count after all if other records show that the target
    /// [works](crate::CircuitBreaker). Use it for a timeout or a lost connection, which one bad record can cause too. It works
    /// with and without a circuit breaker.
    ///
    /// ```
    /// # use keylane::HandlerError;
    /// let pause = std::time::Duration::from_secs(1);
    /// let error = HandlerError::new("the request timed out").uncounted(pause).unless_target_works();
    /// ```
    #[must_use]
    pub fn unless_target_works(mut self) -> Self {
        self.0.meaning.is_refutable = true;
        self
    }

    /// Sets the class that `retry_on` and `never_on` lists name.
    #[must_use]
    pub fn class(mut self, class: impl Into<Cow<'static, str>>) -> Self {
        self.0.meaning.class = Some(class.into());
        self
    }

    /// Sets the delay before the next attempt, as a target asks for it with `Retry-After`. The limit is an hour, or the
    /// policy's `max_delay` if you have set that. A target that paces its callers is up, so these errors raise no outage alarm at once.
    #[must_use]
    pub fn retry_after(mut self, delay: Duration) -> Self {
        (self.0.meaning.retry_after, self.0.meaning.is_pacing) = (Some(delay), true);
        self
    }

    /// Applies this retry policy to the failure instead of the handler's. For handlers that deliver to several
    /// targets, such as a sink with a policy per route. It [inherits](RetryPolicy::inheriting) from the handler's.
    /// An invalid policy is ignored.
    ///
    /// ```
    /// use keylane::{HandlerError, RetryPolicy};
    ///
    /// let error = HandlerError::new("status 500").with_policy(RetryPolicy::standard_webhooks().into());
    /// assert_eq!(error.policy().map(|policy| policy.max_retries), Some(9));
    /// ```
    #[must_use]
    pub fn with_policy(mut self, policy: Arc<RetryPolicy>) -> Self {
        self.0.meaning.policy = policy.problems("retry").is_empty().then_some(policy);
        self
    }

    /// The policy set by [`with_policy`](Self::with_policy), if any.
    pub fn policy(&self) -> Option<&RetryPolicy> {
        self.0.meaning.policy.as_deref()
    }

    pub(crate) fn of_kind(kind: FailureKind, error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        let permanent = matches!(kind, FailureKind::Decode | FailureKind::Expired);
        let mut error = Self::new(error);
        error.0.meaning = Meaning { kind, permanent, ..Meaning::ORDINARY };
        error
    }

    pub(crate) fn timed_out(limit: Duration) -> Self {
        Self::of_kind(FailureKind::Timeout, format!("no result within {} ms", limit.as_millis()))
    }

    /// The failure of a record that has expired, in place of a call.
    pub(crate) fn expired() -> Self {
        let text = "expired: the deadline of the record passed before this call";
        Self::of_kind(FailureKind::Expired, text).class("expired")
    }

    /// The failure of a call that panicked.
    pub(crate) fn panicked(text: String) -> Self {
        Self::of_kind(FailureKind::Panic, text)
    }

    /// What ended the attempt.
    pub fn kind(&self) -> FailureKind {
        self.0.meaning.kind
    }

    /// The error and its causes.
    pub(crate) fn errors(&self) -> impl Iterator<Item = &(dyn Error + 'static)> {
        self.0.source.errors()
    }

    pub(crate) fn is_refutable(&self) -> bool {
        self.0.meaning.is_refutable
    }

    pub(crate) fn is_pacing(&self) -> bool {
        self.0.meaning.is_pacing
    }

    /// Replaces the error and its sources with a text, and keeps what it means for the record.
    pub(crate) fn with_text(self, text: String) -> Self {
        let mut error = Self::new(text);
        error.0.meaning = self.0.meaning.clone();
        error
    }

    /// The facts of the failure for the retry rule.
    pub fn fault(&self) -> Fault<'_> {
        let Meaning { class, permanent, unavailable, retry_after, kind, .. } = &self.0.meaning;
        Fault {
            permanent: *permanent,
            class: class.as_deref(),
            retry_after: *retry_after,
            unavailable: *unavailable,
            undecodable: *kind == FailureKind::Decode,
            expired: *kind == FailureKind::Expired,
        }
    }

    /// The texts of the error's sources, outermost first, without the error itself.
    pub fn chain(&self) -> Vec<String> {
        self.errors().skip(1).map(text_of).chain(self.0.hidden_causes.iter().cloned()).collect()
    }

    /// The error and its sources in one line without control characters, cut to `limit` bytes.
    pub fn text(&self, limit: usize) -> String {
        one_line(&self.to_string(), &self.chain(), limit)
    }
}

/// An error and its causes, cut to `limit` bytes.
fn one_line(error: &str, chain: &[String], limit: usize) -> String {
    let mut text = error.to_owned();
    for cause in chain {
        // Many errors print their source themselves.
        if !text.ends_with(&format!(": {cause}")) {
            text.extend([": ", cause]);
        }
    }
    let mut text: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    text.truncate(text.floor_char_boundary(limit));
    text
}

impl Meaning {
    const ORDINARY: Self = Self {
        class: None,
        permanent: false,
        unavailable: false,
        is_refutable: false,
        retry_after: None,
        is_pacing: false,
        postponed: None,
        policy: None,
        kind: FailureKind::Error,
    };

    fn decides_retries(&self) -> bool {
        self.permanent || self.unavailable || self.retry_after.is_some() || self.policy.is_some()
    }
}

impl<E: Error + Send + Sync + 'static> From<E> for HandlerError {
    fn from(error: E) -> Self {
        Self::new(error)
    }
}

impl fmt::Display for HandlerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        wrapped::shown(self);
        f.write_str(&self.0.source.error().map(text_of).unwrap_or_default())
    }
}

impl fmt::Debug for HandlerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Meaning { class, permanent, unavailable, retry_after, kind, .. } = &self.0.meaning;
        let source = caught(|| format!("{:?}", self.0.source.0)).unwrap_or_else(|panic| panic);
        f.debug_struct("HandlerError")
            .field("source", &format_args!("{source}"))
            .field("class", class)
            .field("permanent", permanent)
            .field("unavailable", unavailable)
            .field("retry_after", retry_after)
            .field("kind", kind)
            .finish()
    }
}
