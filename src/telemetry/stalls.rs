//! Handlers whose records are not getting through: since when, and with which error.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use humantime_serde::re::humantime::format_rfc3339_seconds;
use serde::Serialize;

use crate::model::name::Name;

/// Why the records of a handler wait, from the least to the most urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StallCause {
    /// Records wait for the [rate of their account](crate::Delivery::sends_at).
    Throttled,
    /// Records are held behind one that has failed permanently.
    Blocked,
    /// A record keeps failing. Later records of its key may be held behind it.
    Retrying,
    /// No live worker has the handler or takes one of its types, as after a rollback, and its records wait for one.
    Missing,
    /// The target has been unavailable for [`RetryPolicy::unavailable_alarm`](crate::RetryPolicy), or the circuit
    /// of one of several [destinations](crate::Delivery::sends_to) is open.
    TargetUnavailable,
    /// The circuit breaker is open, and stops all calls of the handler.
    CircuitOpen,
}

impl StallCause {
    /// The name in logs, metrics and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Throttled => "throttled",
            Self::Blocked => "blocked",
            Self::Retrying => "retrying",
            Self::Missing => "missing",
            Self::TargetUnavailable => "target_unavailable",
            Self::CircuitOpen => "circuit_open",
        }
    }

    /// Whether the workers report it, as opposed to a sample of the tables.
    pub(crate) fn is_outage(self) -> bool {
        self >= Self::TargetUnavailable
    }
}

/// A handler whose records are due but not getting through. It explains the alarms
/// [`Undelivered`](super::AlarmKind::Undelivered), [`Outage`](super::AlarmKind::Outage) and
/// [`MissingHandler`](super::AlarmKind::MissingHandler).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Stall {
    /// The id of the handler.
    pub handler: Name,
    /// The most urgent cause.
    pub cause: StallCause,
    /// For [`StallCause::Missing`], the type or pattern that no live worker takes. `None` if none has the handler.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub record_type: Option<String>,
    /// How long it had lasted when it was observed.
    #[serde(with = "humantime_serde")]
    pub lasted: Duration,
    /// When it began, to the second, by the clock of this process.
    #[serde(with = "humantime_serde")]
    pub since: SystemTime,
    /// The last error of the handler or of its oldest waiting record, in one line of at most 1,000 bytes.
    pub last_error: Option<String>,
}

impl Stall {
    pub(crate) fn new(
        handler: Name,
        cause: StallCause,
        lasted: Duration,
        last_error: Option<String>,
    ) -> Self {
        let since = time_ago(lasted);
        Self {
            handler,
            cause,
            record_type: None,
            lasted,
            since,
            last_error: last_error.filter(|error| !error.is_empty()),
        }
    }

    pub(crate) fn outage(handler: Name, circuit_open: bool, lasted: Duration, error: Option<String>) -> Self {
        let cause = if circuit_open { StallCause::CircuitOpen } else { StallCause::TargetUnavailable };
        Self::new(handler, cause, lasted, error)
    }

    /// Whether an earlier sample has reported the same problem.
    pub(crate) fn continues(&self, earlier: &Self) -> bool {
        self.handler == earlier.handler
            && self.cause == earlier.cause
            && self.record_type == earlier.record_type
    }

    /// [`since`](Self::since) in RFC 3339, such as `2026-03-01T09:30:00Z`.
    pub fn since_text(&self) -> String {
        format_rfc3339_seconds(self.since).to_string()
    }

    /// The sentence that `Display` writes, without the error.
    pub fn summary(&self) -> String {
        match self.remedy() {
            // A worker does not know how the CLI finds its tables.
            Some(remedy) => format!("{}; {remedy} with this outbox's --config", self.problem()),
            None => self.problem(),
        }
    }

    /// What to do about [`StallCause::Missing`]. It ends with a command in backticks, which previews a retirement and
    /// changes nothing. The command lacks the options that select the outbox.
    pub fn remedy(&self) -> Option<String> {
        (self.cause == StallCause::Missing)
            .then(|| deploy_or_retire(&self.handler, self.record_type.as_deref()))
    }

    /// The [`summary`](Self::summary) without the remedy.
    pub fn problem(&self) -> String {
        let state = match self.cause {
            StallCause::Throttled => "records have waited for the rate of their account",
            StallCause::Blocked => "records have been held behind a failed one",
            StallCause::Retrying => "records have been failing",
            StallCause::Missing => match &self.record_type {
                Some(name) => &format!(
                    "no live worker takes its type {}, whose records have waited",
                    name.escape_debug()
                ),
                None => "no live worker has it, and its records have waited",
            },
            StallCause::TargetUnavailable => "its target has been unavailable",
            StallCause::CircuitOpen => "its circuit has been open",
        };
        format!("handler {}: {state} since {}", self.handler.escape_debug(), self.since_text())
    }
}

/// The advice for a handler, or one of its types, that no live worker takes.
pub(crate) fn deploy_or_retire(handler: &str, record_type: Option<&str>) -> String {
    let (subject, target) = match record_type {
        Some(name) => ("type", format!("{} --type {}", shell_word(handler, "ID"), shell_word(name, "TYPE"))),
        None => ("handler", shell_word(handler, "ID")),
    };
    format!(
        "if the {subject} was renamed or will return, deploy a version that has it; otherwise, to preview retiring it \
         and deleting its undelivered events permanently, run `keylane handlers retire {target} --discard --dry-run`"
    )
}

/// A name that was written by hand could be anything, and the command is meant to be pasted into a shell.
fn shell_word(name: &str, placeholder: &str) -> String {
    if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "._-:/*".contains(c)) {
        placeholder.to_owned()
    } else if name.contains('*') {
        format!("'{name}'")
    } else {
        name.to_owned()
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary())?;
        match &self.last_error {
            Some(error) => write!(f, "; last error: {}", error.replace(char::is_control, " ")),
            None => Ok(()),
        }
    }
}

/// The time at which something began that has lasted this long, to the second.
pub(super) fn time_ago(lasted: Duration) -> SystemTime {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UNIX_EPOCH + Duration::from_secs(now.saturating_sub(lasted).as_secs())
}

/// The most urgent and then the longest stall of each handler, in the order of their ids.
pub(crate) fn one_per_handler(stalls: impl IntoIterator<Item = Stall>) -> Vec<Stall> {
    let mut stalls = Vec::from_iter(stalls);
    stalls.sort_by_key(|stall| (stall.cause, stall.lasted));
    let mut worst = BTreeMap::<Name, Stall>::new();
    for mut stall in stalls {
        stall.last_error = stall.last_error.or_else(|| worst.remove(&stall.handler)?.last_error);
        worst.insert(stall.handler.clone(), stall);
    }
    worst.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_outranks_an_older_blocked_key() {
        let stall = |handler: &str, cause, seconds, error: &str| {
            Stall::new(handler.into(), cause, Duration::from_secs(seconds), Some(error.to_owned()))
        };
        let worst = one_per_handler([
            stall("mail", StallCause::CircuitOpen, 20, "connection\nrefused"),
            stall("mail", StallCause::Blocked, 9_000, "no such address"),
            stall("mail", StallCause::CircuitOpen, 10, "timed out"),
            stall("books", StallCause::Retrying, u64::MAX, ""),
        ]);
        let [books, mail] = &worst[..] else { panic!("{worst:?}") };
        assert_eq!(books.to_string(), "handler books: records have been failing since 1970-01-01T00:00:00Z");
        assert!(mail.to_string().ends_with("Z; last error: connection refused"), "{mail}");
    }
}
