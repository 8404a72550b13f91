//! The failure that a fallback handler receives.

use std::time::Duration;

use super::{FailureKind, one_line};
use crate::model::record::Delivery;

/// The failure of a record, for its fallback handler.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Failure {
    /// The delivery of the record, as the handler received it.
    pub delivery: Delivery,
    /// The number of attempts of the handler.
    pub attempts: u32,
    /// The text of the last error.
    pub error: String,
    /// The texts of the last error's sources, outermost first.
    pub chain: Vec<String>,
    /// The class that the last error declared.
    pub class: Option<String>,
    /// What ended the last attempt.
    pub kind: FailureKind,
    /// Whether the retries were spent. If not, the error was one that is not retried.
    pub retries_exhausted: bool,
    /// The age of the record at its fetch, by the database's clock, plus the duration of the last attempt.
    pub since_scheduled: Duration,
    /// The duration of the last attempt.
    pub last_attempt_took: Duration,
}

impl Failure {
    /// The error and its sources in one line of at most 1,000 bytes, without control characters.
    pub fn text(&self) -> String {
        one_line(&self.error, &self.chain, FAILURE_LIMIT_BYTES)
    }
}

/// The longest text of a failure, in bytes.
const FAILURE_LIMIT_BYTES: usize = 1000;
