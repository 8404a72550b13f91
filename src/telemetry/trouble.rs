//! Why one worker cannot deliver: since when, and with which error.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use humantime_serde::re::humantime::format_rfc3339_seconds;
use serde::Serialize;

use super::stalls::time_ago;
use crate::model::name::Name;

/// What keeps failing on a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TroubleCause {
    /// It cannot read records.
    Fetches,
    /// It cannot write outcomes.
    Settles,
    /// The transactions of a handler cannot begin, as when the service's pool is exhausted.
    Transactions,
    /// The first attempts of a handler have failed for four keys in a row, and calls have rarely succeeded since, if at all.
    Handler,
    /// The database refuses its login. It still delivers over the connections that it has.
    Login,
    /// Another transaction has locked rows that it must write. Only their keys wait.
    LockedRows,
}

impl TroubleCause {
    /// The name in logs and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Fetches => "fetches",
            Self::Settles => "settles",
            Self::Transactions => "transactions",
            Self::Handler => "handler",
            Self::Login => "login",
            Self::LockedRows => "locked_rows",
        }
    }

    /// Whether it keeps the worker from delivering, so that a peer might do better.
    pub(crate) fn stops_delivery(self) -> bool {
        !matches!(self, Self::Login | Self::LockedRows)
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let all =
            [Self::Fetches, Self::Settles, Self::Transactions, Self::Handler, Self::Login, Self::LockedRows];
        all.into_iter().find(|cause| cause.as_str() == name)
    }
}

/// Failures on one worker, from which it has not recovered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Trouble {
    /// What fails.
    pub cause: TroubleCause,
    /// The handler, unless all are affected.
    pub handler: Option<Name>,
    /// How long it had lasted when it was observed.
    #[serde(with = "humantime_serde")]
    pub lasted: Duration,
    /// When it began, to the second, by the clock of this process.
    #[serde(with = "humantime_serde")]
    pub since: SystemTime,
    /// The last error, in one line.
    pub last_error: String,
}

impl Trouble {
    pub(crate) fn new(cause: TroubleCause, handler: Option<Name>, lasted: Duration, error: String) -> Self {
        Self { cause, handler, lasted, since: time_ago(lasted), last_error: error }
    }

    /// [`since`](Self::since) in RFC 3339, such as `2026-03-01T09:30:00Z`.
    pub fn since_text(&self) -> String {
        format_rfc3339_seconds(self.since).to_string()
    }

    /// The sentence that `Display` writes, without the error.
    pub fn summary(&self) -> String {
        let handler = self.handler.as_deref().unwrap_or_default().escape_debug();
        let state = match self.cause {
            TroubleCause::Fetches => "fetches have failed".to_owned(),
            TroubleCause::Settles => "writes of outcomes have failed".to_owned(),
            TroubleCause::Transactions => format!("handler {handler} has been unable to begin transactions"),
            TroubleCause::Handler => format!("handler {handler} has failed for every key"),
            TroubleCause::Login => "the database has refused new logins".to_owned(),
            TroubleCause::LockedRows => "keys have waited for locked rows".to_owned(),
        };
        format!("{state} since {}", self.since_text())
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; last error: {}", self.summary(), self.last_error.replace(char::is_control, " "))
    }
}
