//! The next step after an attempt, and the change that is written.

use std::time::Duration;

pub use super::outage::verdict::Verdict;
use super::retry::{ExhaustedFailure, Fault, RetryPolicy};
use crate::model::record::{Change, Delay, OnFailure, Wait};

/// The next step after one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The record is completed.
    Complete,
    /// The record is tried again after the delay.
    Retry {
        /// The time from the write, by the database's clock.
        delay: Duration,
    },
    /// The same, although the record has used up its ordinary retries.
    SlowRetry {
        /// The time from the write, by the database's clock.
        delay: Duration,
    },
    /// The target is unavailable, or the call was postponed: the record is tried again after the delay, and no attempt counts.
    Wait {
        /// The time from the write, by the database's clock.
        delay: Duration,
        /// Whether the record is in slow retries, and stays there.
        is_slow: bool,
    },
    /// This build cannot decode the record: it waits for another build, and no attempt counts.
    Leave,
    /// No retry applies: the fallback handler is called.
    Fallback,
    /// No retry applies, and there is no fallback or it has failed. The record fails.
    Fail {
        /// Whether the last attempt counts. An expired record was not attempted.
        counted: bool,
    },
}

/// The rules of a handler's lanes after failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaneRules {
    /// Whether a failing record stops the later records of its lane.
    pub stop_on_first_failure: bool,
    /// What becomes of the lane when a record has failed for good.
    pub on_failure: OnFailure,
}

/// How far a record has come through its retries.
#[derive(Clone, Copy, Debug)]
pub struct RetryState {
    /// Its counted failures, including the one that is being decided.
    pub failures: u32,
    /// For how long it has been waiting for its target.
    pub waited: Duration,
}

/// What follows the last ordinary retry.
#[derive(Clone, Copy, Debug)]
pub enum LastResort {
    /// The record fails.
    Fail,
    /// Its fallback is called.
    Fallback,
    /// It is retried slowly, if its policy and its error allow that. Otherwise it fails.
    SlowRetries {
        /// The time since its first failure.
        failing_for: Duration,
        /// The duration of this call.
        took: Duration,
    },
}

impl LastResort {
    /// Whether a record with this many earlier failures is in slow retries.
    pub(crate) fn has_begun(self, failures: u32, policy: &RetryPolicy) -> bool {
        matches!(self, Self::SlowRetries { .. }) && policy.has_slow_retries() && failures > policy.max_retries
    }
}

/// The next step after a failure of the handler. `verdict` says whether the failure counts against the record.
pub fn after_failure(
    fault: Fault<'_>,
    verdict: Verdict,
    state: RetryState,
    policy: &RetryPolicy,
    last_resort: LastResort,
    jitter_sample: f64,
) -> Step {
    let retry_after = match verdict {
        Verdict::Waits(delay) => {
            let is_slow = last_resort.has_begun(state.failures.saturating_sub(1), policy);
            return Step::Wait { delay: policy.pause(delay, fault), is_slow };
        }
        // The target works, so the delay for an unavailable one does not replace the backoff.
        Verdict::Counts if fault.unavailable => None,
        Verdict::Counts | Verdict::Overdue => fault.retry_after,
    };
    let fail = Step::Fail { counted: !fault.expired };
    let last = match last_resort {
        LastResort::Fail => fail,
        LastResort::Fallback => Step::Fallback,
        LastResort::SlowRetries { failing_for, took } => {
            let failure =
                ExhaustedFailure { fault, failures: state.failures, failing_for, took, jitter_sample };
            policy.slow_delay(failure).map_or(fail, |delay| Step::SlowRetry { delay })
        }
    };
    if fault.expired {
        return last;
    }
    if policy.leaves(fault) {
        return Step::Leave;
    }
    let attempts = policy.attempts_used(state.failures, state.waited);
    policy
        .delay(attempts, Fault { retry_after, ..fault }, jitter_sample)
        .map_or(last, |delay| Step::Retry { delay })
}

/// The next step after a call of the fallback handler, whose target can be unreachable, too. `counted` is
/// whether the handler was called before.
pub fn after_fallback(
    fault: Option<Fault<'_>>,
    waited: Duration,
    policy: &RetryPolicy,
    counted: bool,
) -> Step {
    let Some(fault) = fault else { return Step::Complete };
    policy.wait(fault, waited).map_or(Step::Fail { counted }, |delay| Step::Wait { delay, is_slow: false })
}

/// The change to write for a step. `stopped_lane` is whether this record has stopped its lane.
///
/// [`Step::Fallback`] is not the end of a record, so it has no change.
pub fn change(step: Step, stopped_lane: bool, rules: LaneRules, error: &str) -> Option<Change> {
    let delayed = |duration, is_slow, counted| {
        let wait = Some(if is_slow { Wait::SlowRetry } else { Wait::Retry });
        let delay = Delay { wait, ..Delay::retry(duration, error.to_owned(), counted) };
        Some(Change::Delay { delay, stop: rules.stop_on_first_failure })
    };
    match step {
        Step::Complete if stopped_lane => Some(Change::CompleteAndResume),
        Step::Complete => Some(Change::Complete),
        Step::Retry { delay } => delayed(delay, false, true),
        Step::SlowRetry { delay } => delayed(delay, true, true),
        Step::Wait { delay, is_slow } => delayed(delay, is_slow, false),
        Step::Fail { counted } => {
            Some(Change::Fail { error: error.to_owned(), lane: rules.on_failure, counted })
        }
        Step::Leave => Some(Change::Unroutable),
        Step::Fallback => None,
    }
}

/// Whether the later records of a lane may go on once this change is durable.
pub fn lane_goes_on(change: &Change) -> bool {
    match change {
        Change::Complete | Change::CompleteAndResume | Change::CompleteAndRelease => true,
        Change::Resume | Change::Release { .. } | Change::Recall => true,
        Change::CompleteUndelivered { .. } | Change::Split { .. } => true,
        Change::Delay { stop, .. } => !stop,
        Change::Fail { lane, .. } => *lane == OnFailure::Continue,
        Change::Unroutable | Change::Hold { .. } | Change::StopRelease { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STOP: LaneRules = LaneRules { stop_on_first_failure: true, on_failure: OnFailure::Block };
    const GO_ON: LaneRules = LaneRules { stop_on_first_failure: false, on_failure: OnFailure::Continue };

    fn step(fault: Fault<'_>, failures: u32, has_fallback: bool) -> Step {
        let state = RetryState { failures, waited: Duration::ZERO };
        let last_resort = if has_fallback { LastResort::Fallback } else { LastResort::Fail };
        after_failure(fault, Verdict::Counts, state, &RetryPolicy::default(), last_resort, 0.5)
    }

    fn after_the_fallback(fault: Option<Fault<'_>>, counted: bool) -> Step {
        after_fallback(fault, Duration::ZERO, &RetryPolicy::default(), counted)
    }

    #[test]
    fn what_has_expired_is_not_retried_and_counts_no_attempt() {
        let fault = Fault { expired: true, retry_after: Some(Duration::ZERO), ..Fault::default() };
        assert_eq!(step(fault, 0, true), Step::Fallback);
        assert_eq!(step(fault, 0, false), Step::Fail { counted: false });
        assert_eq!(after_the_fallback(Some(Fault::default()), false), Step::Fail { counted: false });
    }

    #[test]
    fn failures_are_retried_until_spent_then_fall_back_or_fail() {
        let fault = Fault::default();
        assert_eq!(step(fault, 1, true), Step::Retry { delay: Duration::from_secs(2) });
        assert_eq!(step(fault, 3, true), Step::Retry { delay: Duration::from_secs(8) });
        assert_eq!(step(fault, 4, true), Step::Fallback);
        assert_eq!(step(fault, 4, false), Step::Fail { counted: true });
    }

    #[test]
    fn slow_retries_follow_the_last_ordinary_one_and_outlast_an_unavailable_target() {
        let slowly = LastResort::SlowRetries { failing_for: Duration::from_secs(14), took: Duration::ZERO };
        let step = |verdict, failures, policy: &RetryPolicy| {
            after_failure(
                Fault::default(),
                verdict,
                RetryState { failures, waited: Duration::ZERO },
                policy,
                slowly,
                0.5,
            )
        };
        let (default, delay) = (RetryPolicy::default(), Duration::from_secs(16));
        assert_eq!(step(Verdict::Counts, 4, &default), Step::SlowRetry { delay });
        assert_eq!(step(Verdict::Waits(delay), 4, &default), Step::Wait { delay, is_slow: false });
        assert_eq!(step(Verdict::Waits(delay), 5, &default), Step::Wait { delay, is_slow: true });
        assert_eq!(step(Verdict::Counts, 4, &default.max_retries(3)), Step::Fail { counted: true });
    }

    #[test]
    fn a_permanent_error_skips_the_retries() {
        let fault = Fault { permanent: true, ..Fault::default() };
        assert_eq!(step(fault, 1, true), Step::Fallback);
        assert_eq!(step(fault, 1, false), Step::Fail { counted: true });
    }

    #[test]
    fn the_fallback_ends_it_either_way() {
        assert_eq!(after_the_fallback(None, true), Step::Complete);
        assert_eq!(after_the_fallback(Some(Fault::default()), true), Step::Fail { counted: true });
    }

    #[test]
    fn a_fallback_whose_target_is_away_is_called_again() {
        let delay = Duration::from_secs(5);
        let away = Some(Fault { unavailable: true, retry_after: Some(delay), ..Fault::default() });
        assert_eq!(after_the_fallback(away, true), Step::Wait { delay, is_slow: false });
        let policy = RetryPolicy::default();
        assert_eq!(after_fallback(away, policy.max_unavailable, &policy, true), Step::Fail { counted: true });
    }

    #[test]
    fn a_lane_goes_on_as_its_rules_say() {
        let goes_on = |step, rules| lane_goes_on(&change(step, false, rules, "e").unwrap());
        let retry = Step::Retry { delay: Duration::from_secs(1) };
        assert!(goes_on(Step::Complete, STOP));
        assert!(!goes_on(retry, STOP));
        assert!(goes_on(retry, GO_ON));
        assert!(!goes_on(Step::Fail { counted: true }, STOP));
        assert!(goes_on(Step::Fail { counted: true }, GO_ON));
    }

    #[test]
    fn completing_what_stopped_a_lane_resumes_it() {
        assert_eq!(change(Step::Complete, true, STOP, ""), Some(Change::CompleteAndResume));
        assert_eq!(change(Step::Complete, false, STOP, ""), Some(Change::Complete));
        assert_eq!(change(Step::Fallback, false, STOP, ""), None);
    }
}
