//! Each attempt has one next step, and a record that has failed for good is never retried.

use std::time::Duration;

use keylane::{
    OnFailure,
    inner::{Change, Delay, Wait},
    rules::lifecycle::{
        LaneRules, LastResort, RetryState, Step, Verdict, after_failure, after_fallback, change, lane_goes_on,
    },
};
use proptest::{option, prelude::*};

use super::retry::{fault, policy};

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        Just(Step::Complete),
        super::millis(0..=1000).prop_map(|delay| Step::Retry { delay }),
        super::millis(0..=1000).prop_map(|delay| Step::SlowRetry { delay }),
        (super::millis(0..=1000), any::<bool>()).prop_map(|(delay, is_slow)| Step::Wait { delay, is_slow }),
        Just(Step::Leave),
        Just(Step::Fallback),
        any::<bool>().prop_map(|counted| Step::Fail { counted }),
    ]
}

fn verdict() -> impl Strategy<Value = Verdict> {
    prop_oneof![
        Just(Verdict::Counts),
        Just(Verdict::Overdue),
        super::millis(0..=100_000_000).prop_map(Verdict::Waits)
    ]
}

fn lane_rules() -> impl Strategy<Value = LaneRules> {
    (any::<bool>(), any::<bool>()).prop_map(|(stop_on_first_failure, block)| LaneRules {
        stop_on_first_failure,
        on_failure: if block { OnFailure::Block } else { OnFailure::Continue },
    })
}

proptest! {
    #![proptest_config(super::config())]

    #[test]
    fn each_failure_has_its_step(
        fault in fault(), verdict in verdict(), failures in 1..30_u32, policy in policy(), has_fallback: bool,
        jitter_sample in 0.0..1.0_f64, waited in super::millis(0..=100_000_000),
    ) {
        let last_resort = if has_fallback { LastResort::Fallback } else { LastResort::Fail };
        let step = after_failure(fault, verdict, RetryState { failures, waited }, &policy, last_resort, jitter_sample);
        let last = if has_fallback { Step::Fallback } else { Step::Fail { counted: !fault.expired } };
        if let Verdict::Waits(wanted) = verdict {
            let delay = wanted.min(policy.max_delay).max(Duration::from_millis(100));
            prop_assert_eq!(step, Step::Wait { delay, is_slow: false }, "never a hot loop");
        } else if fault.expired {
            prop_assert_eq!(step, last);
        } else if policy.leaves(fault) {
            prop_assert_eq!(step, Step::Leave);
        } else if fault.permanent || failures > policy.max_retries {
            prop_assert_eq!(step, last);
        } else if waited < policy.max_unavailable {
            let is_refuted = verdict == Verdict::Counts && fault.unavailable;
            let mut counted = fault;
            counted.retry_after = fault.retry_after.filter(|_| !is_refuted);
            prop_assert_eq!(step, policy.delay(failures, counted, jitter_sample).map_or(last, |delay| Step::Retry { delay }));
        } else {
            // It may have skipped steps of a listed schedule, but it waits no longer.
            let is_retried = matches!(step, Step::Retry { .. });
            prop_assert!(is_retried || step == last);
        }
    }

    #[test]
    fn a_fallback_ends_it_unless_its_target_is_away(
        fault in option::of(fault()), policy in policy(), waited in super::millis(0..=100_000_000), counted: bool,
    ) {
        let expected = match (fault, fault.and_then(|fault| policy.wait(fault, waited))) {
            (None, _) => Step::Complete,
            (Some(_), Some(delay)) => Step::Wait { delay, is_slow: false },
            (Some(_), None) => Step::Fail { counted },
        };
        prop_assert_eq!(after_fallback(fault, waited, &policy, counted), expected);
    }

    #[test]
    fn each_end_is_written(step in step(), stopped_lane: bool, rules in lane_rules(), error in ".*") {
        let change = change(step, stopped_lane, rules, &error);
        let expected = match step {
            Step::Complete if stopped_lane => Some(Change::CompleteAndResume),
            Step::Complete => Some(Change::Complete),
            Step::Retry { delay } | Step::SlowRetry { delay } | Step::Wait { delay, .. } => {
                let is_slow = matches!(step, Step::SlowRetry { .. } | Step::Wait { is_slow: true, .. });
                let retry = Delay::retry(delay, error, !matches!(step, Step::Wait { .. }));
                let wait = Some(if is_slow { Wait::SlowRetry } else { Wait::Retry });
                Some(Change::Delay { delay: Delay { wait, ..retry }, stop: rules.stop_on_first_failure })
            }
            Step::Fail { counted } => Some(Change::Fail { error, lane: rules.on_failure, counted }),
            Step::Leave => Some(Change::Unroutable),
            Step::Fallback => None,
        };
        prop_assert_eq!(change, expected);
    }

    /// The order of a lane rests on this: no record passes an earlier one that was neither delivered nor
    /// given up, unless the handler said so.
    #[test]
    fn a_lane_passes_only_what_is_done_or_allowed(step in step(), stopped_lane: bool, rules in lane_rules()) {
        if let Some(change) = change(step, stopped_lane, rules, "") {
            let allowed = match step {
                Step::Complete => true,
                Step::Retry { .. } | Step::SlowRetry { .. } | Step::Wait { .. } => !rules.stop_on_first_failure,
                Step::Fail { .. } => rules.on_failure == OnFailure::Continue,
                Step::Leave | Step::Fallback => false,
            };
            prop_assert_eq!(lane_goes_on(&change), allowed);
        }
    }
}
