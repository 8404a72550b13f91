//! The consequence of each answer for a record. All answers are sorted here.

use std::time::Duration;

use keylane::{HandlerError, RetryPolicy};
use keylane_message::{NoMessage, Route};

pub(crate) const CONFLICT: u16 = 409;
const GONE: u16 = 410;

/// The consequence of an answer, or of its absence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// The endpoint has accepted the message.
    Delivered,
    /// The endpoint cannot accept messages now. No attempt counts.
    Away,
    /// The endpoint refuses the message, or nothing can be sent to it. The record fails for good.
    Rejected,
    /// Any other answer: the retry policy decides, and the attempt counts.
    Other,
}

/// Sorts an HTTP status, for a route that changes nothing about it.
pub fn verdict(status: u16) -> Verdict {
    match status {
        200..=299 => Verdict::Delivered,
        429 | 502..=504 => Verdict::Away,
        // The request came too slowly, too early, or while an earlier attempt was in progress. It can succeed later.
        408 | CONFLICT | 425 => Verdict::Other,
        _ if is_missing_or_forbidden(status) => Verdict::Other,
        300..=499 => Verdict::Rejected,
        _ => Verdict::Other,
    }
}

/// An ingress during a deploy, or an expired token, gives these statuses to every message.
fn is_missing_or_forbidden(status: u16) -> bool {
    matches!(status, 401 | 403 | 404)
}

/// Sorts the status of a dead letter. A fallback has no retries, so a missing target or a conflict would fail the record at once.
pub(crate) fn verdict_on_letter(status: u16) -> Verdict {
    if is_missing_or_forbidden(status) || status == CONFLICT { Verdict::Away } else { verdict(status) }
}

/// Sorts an HTTP status by the choices of a route.
pub(crate) fn verdict_on(route: &Route, status: u16) -> Verdict {
    match (verdict(status), route.retries_status(status)) {
        (Verdict::Delivered, _) => Verdict::Delivered,
        (_, Some(false)) => Verdict::Rejected,
        (Verdict::Rejected, Some(true)) => Verdict::Other,
        (Verdict::Rejected, None) if status != GONE && is_standard(route) => Verdict::Other,
        (usual, _) => usual,
    }
}

/// Whether the status means that the endpoint wants no more messages, as Standard Webhooks defines it.
pub(crate) fn is_gone(route: &Route, status: u16) -> bool {
    status == GONE && route.retries_status(status).is_none() && is_standard(route)
}

/// A policy is plain data, so it is recognized by its schedule. Its other fields may be adjusted.
fn is_standard(route: &Route) -> bool {
    route.retry_policy().is_some_and(|policy| policy.delays == RetryPolicy::standard_webhooks().delays)
}

/// The reason why a record was not delivered. The text has scheme, host and port of the endpoint. The rest of
/// a URL can be a secret.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// No route of the sink accepts the record.
    #[error(
        "no route takes records of type {record_type}: add one with WebhookSink::route, or call WebhookSink::skip_unrouted"
    )]
    Unrouted {
        /// The type of the record.
        record_type: String,
    },
    /// The function of [`Route::body`] has failed.
    #[error(transparent)]
    NoMessage(NoMessage),
    /// The [`Lookup`](crate::Lookup) has not returned in time.
    #[error("the lookup of the endpoint did not finish within {limit:?}")]
    #[non_exhaustive]
    LookupTimedOut {
        /// The time limit.
        limit: Duration,
    },
    /// The route yields no valid URL for the record.
    #[error("the route's target is {problem}")]
    Url {
        /// The problem.
        problem: &'static str,
    },
    /// A header cannot be sent.
    #[error("header {name:?} cannot be sent: {problem}")]
    Header {
        /// The name of the header.
        name: String,
        /// The problem.
        problem: &'static str,
    },
    /// The address is neither public nor allowed.
    #[error("{endpoint} is not sent to: {problem}; WebhookConfig::allow_network allows such addresses")]
    NotPublic {
        /// Scheme, host and port.
        endpoint: String,
        /// The address and its kind.
        problem: String,
    },
    /// The endpoint has answered with a status other than success.
    #[error("{endpoint} returned {status}: {body:?}")]
    Status {
        /// Scheme, host and port.
        endpoint: String,
        /// The status.
        status: u16,
        /// The beginning of the body, at most 200 characters, with `*` for each word that occurs in the request.
        body: String,
    },
    /// The endpoint cannot be reached, or the connection has ended early.
    #[error("{endpoint} cannot be reached: {problem}")]
    Unreachable {
        /// Scheme, host and port.
        endpoint: String,
        /// The error and its sources.
        problem: String,
    },
    /// The endpoint has not answered in time.
    #[error("{endpoint} did not respond within {limit:?}")]
    TimedOut {
        /// Scheme, host and port.
        endpoint: String,
        /// The time limit.
        limit: Duration,
    },
    /// No longer returned: [`Paused`](Self::Paused) also has the cause.
    #[error("{endpoint} is unavailable; backing off")]
    Away {
        /// Scheme, host and port.
        endpoint: String,
    },
    /// No request was sent, because the URL has asked for a pause.
    #[error("{cause} (backing off)")]
    #[non_exhaustive]
    Paused {
        /// The error of the response that asked for it.
        cause: String,
    },
    /// No request was sent, because the host has its share of the sink's requests in flight.
    #[error("{endpoint} is slow, and has its share of the requests")]
    #[non_exhaustive]
    Busy {
        /// Scheme, host and port.
        endpoint: String,
    },
    /// No request was sent, because the host has timed out or failed slowly, and all such hosts have one share of the requests.
    #[error("{endpoint} has timed out or failed slowly, and waits for its turn among the silent hosts")]
    #[non_exhaustive]
    Silent {
        /// Scheme, host and port.
        endpoint: String,
    },
}

impl From<NoMessage> for SendError {
    fn from(error: NoMessage) -> Self {
        match error {
            NoMessage::Unrouted(record_type) => Self::Unrouted { record_type },
            other => Self::NoMessage(other),
        }
    }
}

impl SendError {
    /// The usual consequence for the record. Its route can choose another, and repeated timeouts can count.
    pub fn verdict(&self) -> Verdict {
        match self {
            Self::Unrouted { .. }
            | Self::NoMessage(_)
            | Self::Url { .. }
            | Self::Header { .. }
            | Self::NotPublic { .. } => Verdict::Rejected,
            Self::Status { status, .. } => verdict(*status),
            Self::Unreachable { .. }
            | Self::LookupTimedOut { .. }
            | Self::TimedOut { .. }
            | Self::Away { .. }
            | Self::Busy { .. }
            | Self::Silent { .. }
            | Self::Paused { .. } => Verdict::Away,
        }
    }

    /// The error for the outbox. `pause` is the wait of the record if the endpoint is away.
    pub(crate) fn told(self, pause: Duration) -> HandlerError {
        let verdict = self.verdict();
        self.judged(verdict, pause)
    }

    /// Like `told`, with a verdict that takes the route into account.
    pub(crate) fn judged(self, verdict: Verdict, pause: Duration) -> HandlerError {
        match verdict {
            Verdict::Rejected => HandlerError::permanent(self).class("webhook-rejected"),
            Verdict::Away => HandlerError::new(self).class("webhook-away").uncounted(pause),
            Verdict::Delivered | Verdict::Other => HandlerError::new(self).class("webhook"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses_are_sorted_as_the_page_says() {
        let table = [
            (Verdict::Delivered, &[200, 201, 202, 204, 299][..]),
            (Verdict::Away, &[429, 502, 503, 504]),
            (Verdict::Rejected, &[300, 301, 302, 307, 400, 402, 405, 410, 413, 422]),
            (Verdict::Other, &[401, 403, 404, 408, 409, 425, 500, 501, 505, 599, 600, 101]),
        ];
        for (expected, statuses) in table {
            for status in statuses {
                assert_eq!(verdict(*status), expected, "{status}");
            }
        }
    }

    #[test]
    fn a_route_overrides_its_policy() {
        use Verdict::{Away, Other, Rejected};
        let sorted = |route: Route| [301, 400, 410, 500, 503].map(|status| verdict_on(&route, status));
        let plain = || Route::to("https://example.com");
        let standard = || plain().retry(RetryPolicy::standard_webhooks().jitter(0.2));
        assert_eq!(
            sorted(plain().retry(RetryPolicy::default())),
            [Rejected, Rejected, Rejected, Other, Away]
        );
        assert_eq!(sorted(standard()), [Other, Other, Rejected, Other, Away]);
        assert_eq!(sorted(plain().retry_statuses([400, 503])), [Rejected, Other, Rejected, Other, Away]);
        assert_eq!(verdict_on(&plain().reject_statuses([404]), 404), Rejected);
        let strict = standard().reject_statuses(400..600).retry_statuses([410]);
        assert_eq!(sorted(strict), [Other, Rejected, Other, Rejected, Rejected]);
        assert!(is_gone(&standard(), GONE) && !is_gone(&standard().reject_statuses([GONE]), GONE));
    }

    #[test]
    fn the_outbox_is_told_what_counts() {
        let told = |status| {
            let error = SendError::Status { endpoint: "e".to_owned(), status, body: String::new() };
            let told = error.told(Duration::from_secs(2));
            (told.fault().permanent, told.fault().unavailable)
        };
        assert_eq!(told(503), (false, true));
        assert_eq!(told(404), (false, false));
        assert_eq!(told(422), (true, false));
        assert_eq!(told(500), (false, false));
    }
}
