//! Tests of the retry rule.

use super::*;

const fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn delays(policy: &RetryPolicy) -> Vec<Option<Duration>> {
    (1..=5).map(|failures| policy.delay(failures, Fault::default(), 0.5)).collect()
}

#[test]
fn the_default_is_two_four_eight_and_then_spent() {
    assert_eq!(delays(&RetryPolicy::default()), [Some(s(2)), Some(s(4)), Some(s(8)), None, None]);
}

#[test]
fn each_setting_is_taken_over_and_leaves_the_others() {
    let policy = RetryPolicy::fixed(s(5)).max_retries(9).max_delay(s(50)).jitter(0.5);
    let policy =
        policy.retry_on(["a"]).never_on(["b"]).max_unavailable(s(7)).undecodable(OnUndecodable::Fail);
    let policy = policy.unavailable_alarm(s(8));
    let expected = RetryPolicy {
        explicit: Default::default(),
        backoff: Backoff::Fixed { delay: s(5) },
        delays: Vec::new(),
        max_retries: 9,
        max_delay: s(50),
        jitter: 0.5,
        retry_on: vec!["a".to_owned()],
        never_on: vec!["b".to_owned()],
        max_unavailable: s(7),
        unavailable_alarm: s(8),
        undecodable: OnUndecodable::Fail,
    };
    assert_eq!(policy, expected);
    assert_eq!(policy.clone().initial_delay(s(6)).backoff, Backoff::Fixed { delay: s(6) });
    let linear = RetryPolicy::linear(s(1), s(2)).initial_delay(s(3)).backoff;
    assert_eq!(linear, Backoff::Linear { initial: s(3), increment: s(2) });
    let growing = Backoff::Exponential { initial: s(5), multiplier: 3.0 };
    assert_eq!(policy.clone().multiplier(3.0), RetryPolicy { backoff: growing, ..expected.clone() });
    assert_eq!(policy.backoff(growing), RetryPolicy { backoff: growing, ..expected });
    assert_eq!(RetryPolicy::never().delay(1, Fault::default(), 0.5), None);
}

#[test]
fn what_is_wrong_with_a_policy_is_told_by_its_key() {
    let told = |policy: RetryPolicy, key: &str| {
        let problems = policy.problems("retry");
        assert!(problems.len() == 1 && problems[0].starts_with(key), "{key}: {problems:?}");
    };
    told(RetryPolicy::default().jitter(1.01), "retry.jitter");
    told(RetryPolicy::default().max_delay(LONGEST + s(1)), "retry.max_delay");
    told(RetryPolicy::fixed(s(61)), "retry.backoff.fixed.delay");
    told(RetryPolicy::linear(s(61), s(1)), "retry.backoff.linear.initial");
    told(RetryPolicy::exponential().initial_delay(s(61)), "retry.backoff.exponential.initial");
    for multiplier in [0.99, f64::INFINITY] {
        told(RetryPolicy::exponential().multiplier(multiplier), "retry.backoff.exponential.multiplier");
    }
    let none = RetryPolicy::fixed(Duration::ZERO).max_delay(Duration::ZERO);
    told(none, "retry.max_delay");
    for good in [
        RetryPolicy::fixed(LONGEST).max_delay(LONGEST).jitter(1.0),
        RetryPolicy::exponential().multiplier(1.0),
    ] {
        assert_eq!(good.problems("retry"), Vec::<String>::new());
    }
    assert_eq!(LONGEST, s(315_360_000));
}

#[test]
fn fixed_and_linear_grow_as_they_say() {
    let fixed = RetryPolicy::fixed(s(5)).max_retries(2);
    assert_eq!(delays(&fixed), [Some(s(5)), Some(s(5)), None, None, None]);
    let linear = RetryPolicy::linear(s(2), s(3)).max_retries(3);
    assert_eq!(delays(&linear), [Some(s(2)), Some(s(5)), Some(s(8)), None, None]);
}

#[test]
fn the_cap_holds_against_overflow() {
    let policy = RetryPolicy::exponential().max_retries(u32::MAX);
    assert_eq!(policy.delay(u32::MAX, Fault::default(), 0.5), Some(s(60)));
}

#[test]
fn classes_decide() {
    let policy = RetryPolicy::default().retry_on(["timeout"]).never_on(["refused"]);
    let delay = |class| policy.delay(1, Fault { class, ..Fault::default() }, 0.5).is_some();
    assert!(delay(Some("timeout")));
    assert!(!delay(Some("refused")));
    assert!(!delay(Some("other")), "not on the list of those retried");
    assert!(!delay(None));
}

#[test]
fn a_target_that_is_away_is_waited_for_within_a_limit() {
    let policy = RetryPolicy::default().max_unavailable(s(10));
    let away = Fault { unavailable: true, retry_after: Some(s(7)), ..Fault::default() };
    assert_eq!(policy.wait(away, s(9)), Some(s(7)));
    assert_eq!(policy.wait(away, s(10)), None);
    assert_eq!(policy.wait(Fault { retry_after: Some(s(7000)), ..away }, s(0)), Some(s(3600)), "the cap");
    assert_eq!(policy.wait(Fault { retry_after: None, ..away }, s(0)), Some(LEAST_WAIT), "no hot loop");
    assert_eq!(policy.wait(Fault { permanent: true, ..away }, s(0)), None);
    assert_eq!(policy.wait(Fault::default(), s(0)), None);
}

#[test]
fn what_cannot_be_decoded_is_left_unless_it_is_to_fail() {
    let fault = Fault { undecodable: true, permanent: true, ..Fault::default() };
    assert!(RetryPolicy::default().leaves(fault));
    assert!(!RetryPolicy::default().leaves(Fault { undecodable: false, ..fault }));
    assert!(!RetryPolicy::default().undecodable(OnUndecodable::Fail).leaves(fault));
}

#[test]
fn permanent_is_never_retried_and_retry_after_is_kept_to_the_cap() {
    let policy = RetryPolicy::default();
    assert_eq!(policy.delay(1, Fault { permanent: true, ..Fault::default() }, 0.5), None);
    let wait = |seconds| Fault { retry_after: Some(s(seconds)), ..Fault::default() };
    assert_eq!(policy.delay(1, wait(7), 0.5), Some(s(7)));
    assert_eq!(policy.delay(1, wait(7000), 0.5), Some(s(3600)));
    assert_eq!(RetryPolicy::schedule([s(300)]).delay(1, wait(7000), 0.5), Some(s(3600)));
    assert_eq!(policy.max_delay(s(60)).delay(1, wait(7000), 0.5), Some(s(60)));
}

#[test]
fn jitter_stays_within_its_share() {
    let policy = RetryPolicy::fixed(s(10)).jitter(0.2);
    assert_eq!(policy.delay(1, Fault::default(), 0.0), Some(s(8)));
    assert_eq!(policy.delay(1, Fault::default(), 0.5), Some(s(10)));
    assert!(policy.delay(1, Fault::default(), 0.999).unwrap() < s(12));
}

#[test]
fn the_schedule_of_standard_webhooks_spans_three_days() {
    let policy = RetryPolicy::standard_webhooks();
    let delays: Vec<Duration> =
        (1..).map_while(|failures| policy.delay(failures, Fault::default(), 0.5)).collect();
    assert_eq!((delays.len(), &delays[..2]), (9, &[s(5), s(300)][..]));
    assert_eq!(delays.iter().sum::<Duration>(), s(75 * 3600 + 35 * 60 + 5));
    let asked = Fault { retry_after: Some(s(60)), ..Fault::default() };
    assert_eq!([1, 2].map(|failures| policy.delay(failures, asked, 0.5)), [Some(s(60)), Some(s(300))]);
    assert_eq!(toml::from_str(&toml::to_string(&policy).unwrap()), Ok(policy.clone()));
    assert_eq!(policy.clone().max_retries(20).delay(20, Fault::default(), 0.5), Some(s(86_400)));
    assert!(policy.problems("retry").is_empty());
    assert!(policy.max_delay(s(60)).problems("retry")[0].starts_with("retry.delays"));
}
