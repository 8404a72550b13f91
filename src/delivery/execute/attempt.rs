//! One attempt: the call, its limits, and the change that its end leads to.

use std::{pin::pin, sync::Arc, time::Duration};

use super::{breaker::FailedAttempt, call::fall_back, context::ExecContext, flight::Flight};
use crate::{
    delivery::{
        outcome::Outcome,
        roll::roll,
        signals::{ERROR_LIMIT_BYTES, failed},
    },
    handler::{Entry, Failure, Form, HandlerError, PARKED_FOR},
    model::record::{Change, Destination, Record, Undelivered},
    rules::{
        lease,
        lifecycle::{self, Step},
        outage::Waiting,
        retry::{LateFailure, RetryPolicy},
    },
    store::DEFERRED,
    telemetry::{Signal, meter::Attempt, trace::trace_id},
};

const LOCK_CHECK_POLL: Duration = Duration::from_millis(10);

/// Decides what to write after an attempt. If the attempt leads to the fallback handler, calls the fallback
/// first. The fallback is the user's code, so its call needs a valid lease.
pub(super) async fn decide(
    flight: &mut Flight<'_>,
    lane: usize,
    entry: &Entry,
    record: &Record,
    result: Result<(), HandlerError>,
    context: &ExecContext,
) -> Outcome {
    if let Err(cause) = result {
        // Boxed, because a run has the place for this future, too, and most runs never need it.
        let mut outcome = Box::pin(decide_failure(flight, lane, entry, record, cause, context)).await;
        if context.parks_retries
            && let Outcome::Changed(change) = &mut outcome
            && let Change::Retry { delay, .. } | Change::Wait { delay, .. } = &mut **change
        {
            *delay += PARKED_FOR;
        }
        return outcome;
    }
    let resume = flight.next(lane).is_some_and(|item| item.stops_lane);
    let is_sent = record.delivery.destination.get().is_some();
    let attempt = if is_sent { Attempt::Delivered } else { Attempt::Skipped };
    context.ended(entry, record, attempt, (flight.started(), flight.queued_for(lane)));
    let ended = context.instance.outages().end(record.delivery.id, || context.clock.now());
    ended.into_iter().for_each(|signal| context.observers.emit(signal));
    let change = lifecycle::change(Step::Complete, resume, entry.lane_rules, "").filter(|_| is_sent);
    Outcome::of(change.unwrap_or(Change::CompleteUndelivered { how: Undelivered::Skipped, resume }))
}

async fn decide_failure(
    flight: &mut Flight<'_>,
    lane: usize,
    entry: &Entry,
    record: &Record,
    cause: HandlerError,
    context: &ExecContext,
) -> Outcome {
    if is_excused(&cause, flight, context) {
        return repeat(&cause, entry);
    }
    let (fault, fallback) = (cause.fault(), entry.fallback.as_deref());
    let failures = record.failures() + u32::from(!fault.expired);
    let roll = roll(record.delivery.id, failures);
    let own_policy = cause.policy().map(|own| own.clone().inheriting(&entry.retry));
    let policy = own_policy.as_ref().unwrap_or(&entry.retry);
    let failing_for = context.instance.failing_for(&entry.id, &record.delivery, context.clock.now());
    let waited =
        if fault.unavailable || entry.circuit_breaker.is_some() { failing_for } else { Duration::ZERO };
    let mut error = cause.text(ERROR_LIMIT_BYTES);
    let failed_attempt = FailedAttempt { record, cause: &cause, policy, waited, entry, context };
    failed_attempt.count_as_trouble(flight.started(), &error);
    let (verdict, mut waiting) = failed_attempt.judge(flight, &error, roll);
    let mut step =
        lifecycle::after_failure(fault, verdict, (failures, waited), policy, fallback.is_some(), roll);
    if let (Step::Wait { delay }, Waiting::Turn) = (step, waiting) {
        return defer(record, (delay, error), waited, (entry, context));
    }
    if matches!(step, Step::Fail { .. }) {
        let took = context.clock.now().saturating_sub(flight.started());
        let keys = flight.answered;
        step = failed_attempt
            .retry_late(LateFailure { fault, failures, failing_for, took, keys, roll }, &mut error)
            .unwrap_or(step);
    }
    if let (Step::Fallback, Some(fallback)) = (step, fallback) {
        // After a pause of the process, giving up at once would repeat the handler's call needlessly.
        while flight.next(lane).is_some_and(|item| item.permit.ticket().awaits_lock_check()) {
            flight.wait(Box::pin(tokio::time::sleep(LOCK_CHECK_POLL))).await;
        }
        let may_start = may_fall_back(flight, lane, entry, context);
        let Some(failure) = may_start.map(|took| failure(record, failures, &cause, took, (policy, waited)))
        else {
            return skip_fallback(flight, lane, entry, &cause);
        };
        let signal = Signal::FallbackTaken { record: record.delivery.id, lane: record.lane() };
        context.observers.emit(signal);
        let call = pin!(fall_back(fallback, record, failure, (entry, context)));
        let Some(called) = flight.wait(context.while_claimed(&[record], call)).await else {
            return Outcome::Lost;
        };
        if called.as_ref().is_err_and(|cause| is_excused(cause, flight, context)) {
            return repeat(&cause, entry);
        }
        waiting = Waiting::Target(Destination::WHOLE);
        // Long retries must leave the fallback its time to wait.
        let waited = failing_for.saturating_sub(policy.delays_after(record.failures()));
        step = lifecycle::after_fallback(
            called.as_ref().err().map(HandlerError::fault),
            waited,
            policy,
            !fault.expired,
        );
        if let Err(failed) = &called {
            error = format!("{error}; fallback: {}", failed.text(ERROR_LIMIT_BYTES / 2));
            error.truncate(error.floor_char_boundary(ERROR_LIMIT_BYTES));
        }
    }
    let attempt = attempt_after_failure(step);
    context.ended(entry, record, attempt, (flight.started(), flight.queued_for(lane)));
    report(record, failures, step, &error, entry, context);
    let backdated = failed_attempt.track_wait(step, waiting, &error);
    let resume = flight.next(lane).is_some_and(|item| item.stops_lane);
    let change = backdated.or_else(|| lifecycle::change(step, resume, entry.lane_rules, &error));
    let change = change.filter(|_| attempt != Attempt::Fallback);
    Outcome::of(change.unwrap_or(Change::CompleteUndelivered { how: Undelivered::Fallback, resume }))
}

fn attempt_after_failure(step: Step) -> Attempt {
    match step {
        Step::Complete | Step::Fallback => Attempt::Fallback,
        Step::Retry { .. } => Attempt::Retry,
        Step::Wait { .. } => Attempt::Unavailable,
        Step::Leave => Attempt::Undecodable,
        Step::Fail { .. } => Attempt::Failed,
    }
}

/// Puts a record off until its turn. That is no attempt, so nothing is counted or reported.
fn defer(
    record: &Record,
    (delay, error): (Duration, String),
    waited: Duration,
    (entry, context): (&Entry, &ExecContext),
) -> Outcome {
    context.instance.outages().postpone(record.delivery.id, context.clock.now() + delay);
    // A record that has failed before is still retrying.
    let error = if record.failures() == 0 && waited.is_zero() { DEFERRED.to_owned() } else { error };
    Outcome::of(Change::Retry { delay, error, stop: entry.lane_rules.stop_on_first_failure, counted: false })
}

/// Whether a suspension may have caused this failure. Timeouts within the call kept running, and can surface as any error.
fn is_excused(cause: &HandlerError, flight: &Flight<'_>, context: &ExecContext) -> bool {
    !cause.fault().permanent && context.suspension.has_met(flight.started())
}

/// Repeats a failed call without counting it. Only a stored stop keeps the key waiting, because a fetch can return newer
/// records before a delayed one.
fn repeat(cause: &HandlerError, entry: &Entry) -> Outcome {
    if !entry.lane_rules.stop_on_first_failure {
        return Outcome::Lost;
    }
    let error = cause.text(ERROR_LIMIT_BYTES);
    Outcome::of(Change::Retry { delay: Duration::ZERO, error, stop: true, counted: false })
}

/// Unless the record was discarded, the handler is called again, here or by the next owner, and then the fallback.
fn skip_fallback(flight: &Flight<'_>, lane: usize, entry: &Entry, cause: &HandlerError) -> Outcome {
    let Some(item) = flight.next(lane) else { return Outcome::Lost };
    // A lost record would take the later results of its key with it.
    let has_later_results = matches!(entry.form, Form::Batch { .. })
        && !entry.lane_rules.stop_on_first_failure
        && flight.rest(lane).nth(1).is_some();
    if has_later_results && item.permit.ticket().lease_holds() {
        let error = cause.text(ERROR_LIMIT_BYTES);
        return Outcome::of(Change::Retry { delay: Duration::ZERO, error, stop: false, counted: false });
    }
    if item.permit.may_start() { repeat(cause, entry) } else { Outcome::Lost }
}

/// How long the handler took, if its fallback may start now: the lease holds, and others that want the
/// partition do not wait too long.
fn may_fall_back(flight: &Flight<'_>, lane: usize, entry: &Entry, context: &ExecContext) -> Option<Duration> {
    let took = context.clock.now().saturating_sub(flight.started());
    let permit = &flight.next(lane)?.permit;
    // A call that began during a handover has only the rest of its time.
    let held = took.max(permit.wanted_for());
    let fits = lease::fallback_fits(held, entry.timeout, context.longest_hold);
    let may_start = if fits { permit.may_go_on() } else { permit.may_start() && !flight.is_awaited() };
    may_start.then_some(took)
}

/// If the next record of a lane has expired, ends it as failed. Returns whether it did.
pub(super) async fn end_expired(
    flight: &mut Flight<'_>,
    entry: &Entry,
    lane: usize,
    context: &ExecContext,
) -> bool {
    let started = context.clock.now();
    let Some(item) = flight.next(lane).filter(|item| item.has_expired(started)) else { return false };
    if !flight.may_start() {
        flight.stop(lane);
        return false;
    }
    let record = Arc::clone(&item.record);
    flight.begin(lane, 1, started);
    let outcome = decide(flight, lane, entry, &record, Err(HandlerError::expired()), context).await;
    flight.end(lane, outcome);
    true
}

/// The argument of the fallback handler.
fn failure(
    record: &Record,
    attempts: u32,
    cause: &HandlerError,
    took: Duration,
    (policy, waited): (&RetryPolicy, Duration),
) -> Failure {
    Failure {
        delivery: record.delivery.clone(),
        attempts,
        error: cause.to_string(),
        chain: cause.chain(),
        class: cause.fault().class.map(str::to_owned),
        kind: cause.kind(),
        retries_exhausted: policy.attempts_used(attempts, waited) > policy.max_retries
            && !cause.fault().permanent,
        since_scheduled: record.delivery.age + took,
        last_attempt_took: took,
    }
}

fn report(record: &Record, attempts: u32, step: Step, error: &str, entry: &Entry, context: &ExecContext) {
    let id = record.delivery.id;
    let lane = || record.lane();
    if let Step::Retry { delay } | Step::Wait { delay } = step {
        context.observers.emit(Signal::AttemptFailed {
            record: id,
            event_id: record.delivery.event_id,
            trace_id: trace_id(record).map(str::to_owned),
            lane: lane(),
            attempts: matches!(step, Step::Retry { .. }).then_some(attempts),
            delay,
            error: error.to_owned(),
        });
    }
    match step {
        Step::Retry { delay } => {
            context.observers.emit(Signal::RetryScheduled { record: id, lane: lane(), attempts, delay });
        }
        Step::Wait { delay } => {
            context.observers.emit(Signal::TargetUnavailable { record: id, lane: lane(), delay });
        }
        Step::Leave => {
            let (record_type, error) = (record.delivery.record_type.to_string(), error.to_owned());
            context.observers.emit(Signal::Undecodable { record: id, lane: lane(), record_type, error });
        }
        Step::Fail { .. } => context.observers.emit(failed(record, attempts, error, entry.lane_rules)),
        Step::Complete | Step::Fallback => {}
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Mutex,
        atomic::{AtomicU32, Ordering::SeqCst},
    };

    use tokio::sync::mpsc::unbounded_channel;

    use super::*;
    use crate::{
        delivery::{
            fixtures,
            outcome::{LaneRun, Run},
            work::LaneId,
        },
        handler::{BoxFuture, Context, FallbackCall},
        model::instance::Generation,
        partition::{Partition, PartitionSet},
        state::ownership::Ownership,
        telemetry::{Observer, Observers},
    };

    struct Counts(Arc<AtomicU32>);

    impl FallbackCall for Counts {
        fn call<'a>(&'a self, _: Context<'a>, _: &'a Failure) -> BoxFuture<'a, Result<(), HandlerError>> {
            Box::pin(async move {
                self.0.fetch_add(1, SeqCst);
                Ok(())
            })
        }
    }

    /// A run with a record of key `a`, and one of `b`.
    fn beside_another_key(ownership: &Ownership) -> Run {
        let mut run = fixtures::run(ownership, 1);
        run.lanes.push(LaneRun::new(LaneId(9), [fixtures::item(ownership, fixtures::record(2, "b"))]));
        run
    }

    /// The handler fails for good after `took` seconds, then `meanwhile` runs. Returns whether the fallback
    /// was called, and the outcome of the record.
    async fn fallback_after(took: u64, meanwhile: impl Fn(&Ownership)) -> (bool, Outcome) {
        let (ownership, calls) = (fixtures::owning_all(), Arc::new(AtomicU32::new(0)));
        let mut entry = fixtures::entry();
        Arc::get_mut(&mut entry).unwrap().fallback = Some(Arc::new(Counts(Arc::clone(&calls))));
        let (done, context) = (unbounded_channel().0, fixtures::context(&ownership));
        let mut run = beside_another_key(&ownership);
        let mut flight = Flight::new(&mut run, None, &done);
        flight.begin(0, 1, context.clock.now());
        tokio::time::advance(Duration::from_secs(took)).await;
        ownership.renew(ownership.clock().now(), Duration::from_secs(30));
        meanwhile(&ownership);
        let failed = Err(HandlerError::permanent("no"));
        let record = fixtures::record(1, "a");
        let outcome = decide(&mut flight, 0, &entry, &record, failed, &context).await;
        (calls.load(SeqCst) == 1, outcome)
    }

    fn is_completed(ended: (bool, Outcome)) -> bool {
        matches!(ended, (true, Outcome::Changed(it)) if *it == Change::CompleteUndelivered { how: Undelivered::Fallback, resume: false })
    }

    fn drain(ownership: &Ownership) {
        ownership.drain(PartitionSet::from_iter([Partition::of("a")]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_fallback_begins_under_a_good_lease_only() {
        assert!(is_completed(fallback_after(1, |_| {}).await));
        assert!(matches!(fallback_after(1, Ownership::lose).await, (false, Outcome::Lost)));
        let moved = |ownership: &Ownership| {
            ownership.grant(&[(Partition::of("a"), Generation(9))]);
        };
        assert!(matches!(fallback_after(1, moved).await, (false, Outcome::Lost)));
    }

    /// The timeout of the fallback is 1 s, and the longest hold of a partition is 55 s.
    #[tokio::test(start_paused = true)]
    async fn a_fallback_goes_with_its_handler_unless_others_would_wait_too_long() {
        assert!(is_completed(fallback_after(54, drain).await));
        assert!(matches!(fallback_after(55, drain).await, (false, Outcome::Lost)));
        assert!(is_completed(fallback_after(55, |_| {}).await), "nobody waits");
    }

    #[tokio::test(start_paused = true)]
    async fn no_fallback_delays_the_handover_of_another_lane_of_its_run() {
        let drain = |ownership: &Ownership| ownership.drain(PartitionSet::from_iter([Partition::of("b")]));
        let (false, Outcome::Changed(change)) = fallback_after(55, drain).await else { panic!("no stop") };
        assert!(matches!(*change, Change::Retry { stop: true, counted: false, .. }), "{change:?}");
        let (ownership, done) = (fixtures::owning_all(), unbounded_channel().0);
        let (context, mut run) = (fixtures::context(&ownership), beside_another_key(&ownership));
        run.lanes[0].items[0].0.expires = Some(context.clock.now());
        drain(&ownership);
        assert!(!end_expired(&mut Flight::new(&mut run, None, &done), &fixtures::entry(), 0, &context).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_discarded_record_cancels_only_its_own_fallback() {
        for (discarded, is_allowed) in [(0, false), (1, true)] {
            let (ownership, done) = (fixtures::owning_all(), unbounded_channel().0);
            let context = ExecContext { longest_hold: Duration::ZERO, ..fixtures::context(&ownership) };
            let mut run = beside_another_key(&ownership);
            run.lanes[discarded].items[0].0.permit.discard_flag().upgrade().unwrap().store(true, SeqCst);
            let flight = Flight::new(&mut run, None, &done);
            assert_eq!(may_fall_back(&flight, 0, &fixtures::entry(), &context).is_some(), is_allowed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_what_has_expired_is_ended_without_a_call() {
        let (ownership, done) = (fixtures::owning_all(), unbounded_channel().0);
        let (context, entry) = (fixtures::context(&ownership), fixtures::entry());
        let now = context.clock.now();
        for (expires, ends) in [(None, false), (Some(now + Duration::from_secs(1)), false), (Some(now), true)]
        {
            let mut run = fixtures::run(&ownership, 2);
            run.lanes[0].items[0].0.expires = expires;
            let mut flight = Flight::new(&mut run, None, &done);
            assert_eq!(end_expired(&mut flight, &entry, 0, &context).await, ends, "{expires:?}");
            match &run.lanes[0].items[0].1 {
                Outcome::Changed(change) if ends => {
                    assert!(matches!(&**change, Change::Fail { counted: false, .. }), "{change:?}");
                }
                outcome => assert!(!ends && matches!(outcome, Outcome::Untried), "{outcome:?}"),
            }
        }
    }

    #[test]
    fn a_fallback_is_told_whether_the_retries_were_spent() {
        let (record, entry) = (fixtures::record(1, "a"), fixtures::entry());
        let most = entry.retry.max_retries;
        let told = |attempts, cause| {
            failure(&record, attempts, &cause, Duration::from_secs(3), (&entry.retry, Duration::ZERO))
        };
        let spent = |attempts| told(attempts, HandlerError::new("no")).retries_exhausted;
        assert_eq!([most - 1, most, most + 1, most + 2].map(spent), [false, false, true, true]);
        let failure = told(most + 1, HandlerError::permanent("no"));
        assert!(!failure.retries_exhausted, "it was not tried again");
        assert_eq!((failure.attempts, failure.since_scheduled), (most + 1, Duration::from_secs(3)));
    }

    /// The kinds of the signals.
    #[derive(Default)]
    struct SignalLog(Mutex<Vec<&'static str>>);

    impl Observer for SignalLog {
        fn on(&self, signal: &Signal) {
            self.0.lock().unwrap().push(match signal {
                Signal::RetryScheduled { .. } => "retry",
                Signal::RecordFailed { .. } => "failed",
                Signal::TargetUnavailable { .. } => "unavailable",
                Signal::TargetAway { .. } => "away",
                Signal::TargetBack { .. } => "back",
                Signal::AttemptFailed { .. } => return,
                _ => "other",
            });
        }
    }

    /// What an attempt leads to and tells, if the record has failed `failures` times before.
    async fn ends_after(failures: u32, end: Result<(), HandlerError>) -> (Outcome, Vec<&'static str>) {
        let (ownership, done) = (fixtures::owning_all(), unbounded_channel().0);
        let log = Arc::new(SignalLog::default());
        let observers = Observers::new(vec![Arc::<SignalLog>::clone(&log)]);
        let context = ExecContext { observers, ..fixtures::context(&ownership) };
        let entry = fixtures::entry();
        let mut run = fixtures::run(&ownership, 1);
        let mut flight = Flight::new(&mut run, None, &done);
        flight.begin(0, 1, context.clock.now());
        let mut record = fixtures::record(1, "a");
        record.delivery.attempt = failures + 1;
        let outcome = decide(&mut flight, 0, &entry, &record, end, &context).await;
        let told = std::mem::take(&mut *log.0.lock().unwrap());
        (outcome, told)
    }

    #[tokio::test(start_paused = true)]
    async fn a_record_fails_with_the_attempt_after_its_last_retry() {
        let most = fixtures::entry().retry.max_retries;
        let refused = || Err(HandlerError::new("no"));
        for failures in [0, most - 1] {
            let (outcome, told) = ends_after(failures, refused()).await;
            let Outcome::Changed(change) = outcome else { panic!("{outcome:?}") };
            assert!(matches!(*change, Change::Retry { counted: true, .. }), "{failures}: {change:?}");
            assert_eq!(told, ["retry"]);
        }
        let (outcome, told) = ends_after(most, refused()).await;
        let Outcome::Changed(change) = outcome else { panic!("{outcome:?}") };
        assert!(matches!(*change, Change::Fail { counted: true, .. }), "{change:?}");
        assert_eq!(told, ["failed"]);
        let (outcome, told) = ends_after(most, Ok(())).await;
        assert!(matches!(outcome, Outcome::Completed) && told.is_empty());
    }

    /// What each call of one record leads to and tells, if its target is away from second 0 on and back at the
    /// last one. The calls are at these seconds.
    async fn while_away(age: Duration, limit: u64, calls: &[u64]) -> Vec<(&'static str, Vec<&'static str>)> {
        let (ownership, done) = (fixtures::owning_all(), unbounded_channel().0);
        let log = Arc::new(SignalLog::default());
        let observers = Observers::new(vec![Arc::<SignalLog>::clone(&log)]);
        let context = ExecContext { observers, ..fixtures::context(&ownership) };
        let mut entry = fixtures::entry();
        let policy = &mut Arc::get_mut(&mut entry).unwrap().retry;
        policy.max_unavailable = Duration::from_secs(limit);
        policy.unavailable_alarm = Duration::from_secs(5);
        let (began, mut led_to) = (context.clock.now(), Vec::new());
        for (call, at) in calls.iter().enumerate() {
            tokio::time::advance(began + Duration::from_secs(*at) - context.clock.now()).await;
            let mut run = fixtures::run(&ownership, 1);
            let mut flight = Flight::new(&mut run, None, &done);
            flight.begin(0, 1, context.clock.now());
            let mut record = fixtures::record(1, "a");
            record.delivery.age = age;
            let is_back = call + 1 == calls.len();
            let end = if is_back { Ok(()) } else { Err(HandlerError::unavailable(Duration::from_secs(1))) };
            let outcome = decide(&mut flight, 0, &entry, &record, end, &context).await;
            let outcome = match outcome {
                Outcome::Completed => "completed",
                Outcome::Changed(change) => match *change {
                    Change::Retry { counted: false, .. } => "waits",
                    Change::Retry { counted: true, .. } => "counts",
                    other => panic!("{other:?}"),
                },
                other => panic!("{other:?}"),
            };
            led_to.push((outcome, std::mem::take(&mut *log.0.lock().unwrap())));
        }
        led_to
    }

    /// It had been held behind another record for two days, say.
    #[tokio::test(start_paused = true)]
    async fn an_old_record_waits_for_its_target_as_long_as_a_new_one() {
        let two_days = Duration::from_secs(48 * 3600);
        for age in [Duration::ZERO, two_days] {
            let led_to = while_away(age, 3, &[0, 1, 2, 3, 4, 5]).await;
            let outcomes: Vec<_> = led_to.iter().map(|(outcome, _)| *outcome).collect();
            // A failure that counts does not restart the wait.
            assert_eq!(outcomes, ["waits", "waits", "waits", "counts", "counts", "completed"], "{age:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_wait_raises_an_alarm_and_its_end_is_told() {
        let led_to = while_away(Duration::ZERO, 3600, &[0, 4, 5, 6, 10, 11]).await;
        let told: Vec<_> = led_to.into_iter().map(|(_, told)| told).collect();
        let [quiet, alarm] = [vec!["unavailable"], vec!["unavailable", "away"]];
        assert_eq!(told, [quiet.clone(), quiet.clone(), alarm.clone(), quiet, alarm, vec!["back"]]);
    }
}
