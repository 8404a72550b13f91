//! How a [`Wait`] is stored in `last_error`, and the state of a record that operators see. No other file knows these texts.
//!
//! They are a stored format. A null means that the record has never been called, which cancelling depends on.

use std::borrow::Cow;

use crate::{
    model::record::{Delay, ERROR_LIMIT_BYTES, Status, Wait},
    telemetry::backlog::Stage,
};

const DEFERRED: &str = "deferred until its destination has a free slot";
const THROTTLED: &str = "deferred until the rate of its account has a free turn";
const LOCKED: &str = "another transaction had locked a row of its key";
const NO_HANDLER: &str = "the instance that claimed it has no handler for it";
const EXHAUSTED: &str = "retries exhausted: ";
const UNRESERVED: &str = "no turn of its account was reserved: ";

/// Each wait but an ordinary retry, its text, and whether an error follows that.
const TEXTS: [(Wait, &str, bool); 6] = [
    (Wait::Deferred, DEFERRED, false),
    (Wait::Throttled, THROTTLED, false),
    (Wait::Locked, LOCKED, false),
    (Wait::NoHandler, NO_HANDLER, false),
    (Wait::SlowRetry, EXHAUSTED, true),
    (Wait::Unreserved, UNRESERVED, true),
];

/// The `last_error` to write. `None` keeps the stored one, unless that is of [`Wait::NoHandler`], which has just ended.
pub(super) fn encode(delay: &Delay) -> Option<Cow<'_, str>> {
    let wait = delay.wait?;
    Some(match TEXTS.iter().find(|(of, ..)| *of == wait) {
        Some((_, text, true)) => prefixed(text, &delay.error),
        Some((_, text, false)) => Cow::Borrowed(*text),
        None => escape(&delay.error),
    })
}

/// A user's error, which no statement takes for one of our texts. SQLite's `LIKE` ignores case.
pub(super) fn escape(error: &str) -> Cow<'_, str> {
    let begins_with =
        |text: &str| error.get(..text.len()).is_some_and(|start| start.eq_ignore_ascii_case(text));
    if TEXTS.iter().any(|(_, text, _)| begins_with(text)) { prefixed("error: ", error) } else { error.into() }
}

fn prefixed(prefix: &str, error: &str) -> Cow<'static, str> {
    [prefix, &error[..error.floor_char_boundary(ERROR_LIMIT_BYTES - prefix.len())]].concat().into()
}

pub(super) fn decode(stored: &str) -> Wait {
    let fits = |text: &str, has_error| if has_error { stored.starts_with(text) } else { stored == text };
    TEXTS.iter().find(|(_, text, has_error)| fits(text, *has_error)).map_or(Wait::Retry, |(wait, ..)| *wait)
}

/// What a record waits for, if a worker has delayed it.
pub(super) fn wait_of(status: Status, is_claimed: bool, stored: Option<&str>) -> Option<Wait> {
    stored.filter(|_| status == Status::Delayed && !is_claimed).map(decode)
}

/// A `last_error`, unless it only names a wait.
pub(crate) fn error_in(stored: Option<String>) -> Option<String> {
    let names_wait = |stored: &str| TEXTS.iter().any(|(_, text, has_error)| !has_error && stored == *text);
    stored.filter(|stored| !stored.is_empty() && !names_wait(stored))
}

/// `None` for a completed record. Statements use `{stage:…}`, which must agree.
pub(super) fn stage(status: Status, is_claimed: bool, wait: Option<Wait>, is_due: bool) -> Option<Stage> {
    Some(match (status, wait) {
        (Status::Completed, _) => return None,
        (Status::Failed, _) => Stage::Failed,
        (Status::Held, _) | (_, Some(Wait::NoHandler)) => Stage::Held,
        (_, Some(wait)) if !wait.is_deferral() => Stage::Retrying,
        (Status::Pending, _) | (_, Some(_)) => Stage::Pending,
        _ if is_due => Stage::Pending,
        _ if is_claimed => Stage::Claimed,
        _ => Stage::Scheduled,
    })
}

/// The same for statements.
#[cfg_attr(
    not(any(feature = "postgres", feature = "mysql", feature = "sqlite")),
    expect(dead_code, reason = "no database runs statements")
)]
pub(super) mod tokens {
    use super::{DEFERRED, EXHAUSTED, LOCKED, NO_HANDLER, THROTTLED};

    /// `{stage:…}`, the name of an undelivered record's stage. `@` is whether it is due.
    pub(crate) const STAGE: &str = "CASE WHEN status = 2 THEN 'failed' WHEN {held} THEN 'held' \
        WHEN status = 0 OR lock_owner IS NULL AND last_error IN ({deferred}) THEN 'pending' \
        WHEN lock_owner IS NULL AND last_error IS NOT NULL THEN 'retrying' WHEN @ THEN 'pending' \
        WHEN lock_owner IS NOT NULL THEN 'claimed' ELSE 'scheduled' END";

    /// The text of a token about waits.
    pub(crate) fn text_of(token: &str) -> Option<String> {
        let waits_with = |text| format!("lock_owner IS NULL AND last_error = '{text}'");
        Some(match token {
            "deferred" => format!("'{DEFERRED}', '{THROTTLED}', '{LOCKED}'"),
            "throttled" => waits_with(THROTTLED),
            "no_handler" => waits_with(NO_HANDLER),
            "no_handler_text" => format!("'{NO_HANDLER}'"),
            "held" => format!("(status = 3 OR status = 4 AND {})", waits_with(NO_HANDLER)),
            "exhausted" => format!("last_error LIKE '{EXHAUSTED}%'"),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_wait_is_read_back_whatever_its_error_says() {
        let long = "é".repeat(ERROR_LIMIT_BYTES / 2);
        for wait in TEXTS.map(|(wait, ..)| wait).into_iter().chain([Wait::Retry]) {
            for error in TEXTS.map(|(_, text, _)| text).into_iter().chain(["", &long]) {
                let delay = Delay { error: error.to_owned(), ..Delay::of(wait, Duration::ZERO) };
                let stored = encode(&delay).unwrap();
                assert!(decode(&stored) == wait && stored.len() <= ERROR_LIMIT_BYTES, "{wait:?}: {stored}");
                assert_eq!(encode(&delay.clone().unless_failed(true)), None);
            }
        }
    }
}
