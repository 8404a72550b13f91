//! What becomes of a record whose call has returned an error. [`decide`] lists the steps, in order.
//!
//! Suppose that a mail server refuses a connection. By default the failure counts, and the retry policy chooses the next step. After
//! its last retry, the record goes to its fallback. Without one, it is retried slowly until `max_unavailable` has passed, and only
//! then fails. Behind a circuit breaker, a repeated failure counts only with evidence that the server works. Until then the record
//! waits and keeps its retries, so it needs no slow ones.
//!
//! Some records fail elsewhere, without a retry or a fallback: malformed ones and those that crash their worker in
//! `lanes/intake.rs`, and those whose handler has ended its own transaction in `transactional.rs`.
//!
//! The decisions themselves are pure functions in `rules`. This file gathers their inputs and applies their results.

use std::{borrow::Cow, ops::ControlFlow, pin::pin, time::Duration};

use xxhash_rust::xxh3::xxh3_64;

use super::{
    active_run::{ActiveRun, LaterResults},
    call::fall_back,
    context::ExecContext,
};
use crate::{
    delivery::{
        jitter::jitter_sample,
        outage::{attempt_of, identity},
        outcome::Outcome,
        signals::failed,
    },
    handler::{self, Asked, Entry, HandlerError},
    model::record::{Change, Delay, Destination, ERROR_LIMIT_BYTES, Record, Undelivered, Wait},
    rules::{
        cluster::lease,
        ejection::streak::FailedTry,
        lifecycle::{self, LastResort, RetryState, Step},
        outage::{
            circuit::FailedCall,
            verdict::{Failure, Postponed, Verdict, Waiting},
        },
        retry::{Fault, RetryPolicy},
    },
    telemetry::{Signal, meter::Attempt, trace::trace_id},
};

/// A record's wait is not backdated by less.
const LEAST_BACKDATING: Duration = Duration::from_millis(100);
const LOCK_CHECK_POLL: Duration = Duration::from_millis(10);

/// Decides what to write for the next record of a lane, whose call has failed. That may include a call of its fallback.
pub(super) async fn decide(
    active: &mut ActiveRun<'_>,
    lane: usize,
    entry: &Entry,
    record: &Record,
    cause: HandlerError,
    context: &ExecContext,
) -> Outcome {
    let mut attempt = FailedAttempt::new(lane, entry, record, cause, context);
    if is_excused(&attempt.cause, active, context) {
        return attempt.repeat(active);
    }
    attempt.count_for_ejection(active);
    let verdict = attempt.judge(active);
    let step = match (attempt.choose_step(verdict, active), attempt.waiting) {
        (Step::Wait { delay, .. }, Waiting::Turn) => return attempt.postpone(&attempt.cause, delay),
        (Step::SlowRetry { delay }, _) => attempt.space_slow_retry(delay, active),
        (step, _) => step,
    };
    let step = match attempt.fall_back(step, active).await {
        ControlFlow::Continue(step) => step,
        ControlFlow::Break(outcome) => return outcome,
    };
    attempt.report(step, active);
    let held_for = attempt.track_wait(step);
    Outcome::of(attempt.change(step, held_for, active))
}

struct FailedAttempt<'a> {
    /// The index of the record's lane in its run.
    lane: usize,
    entry: &'a Entry,
    record: &'a Record,
    cause: HandlerError,
    context: &'a ExecContext,
    /// The error's own policy, or else the handler's.
    policy: Cow<'a, RetryPolicy>,
    /// The counted failures of the record, including this one.
    failures: u32,
    /// The time since the record's first failure.
    failing_for: Duration,
    /// The same if the error says that the target is unavailable, or the handler has a breaker. Otherwise zero.
    waited: Duration,
    /// A number in `0..1`, for jitter.
    jitter_sample: f64,
    /// The text to store.
    error: String,
    waiting: Waiting,
}

impl<'a> FailedAttempt<'a> {
    fn new(
        lane: usize,
        entry: &'a Entry,
        record: &'a Record,
        cause: HandlerError,
        context: &'a ExecContext,
    ) -> Self {
        let failures = record.failures() + u32::from(!cause.fault().expired);
        let own_policy = cause.policy().map(|own| Cow::Owned(own.clone().inheriting(&entry.retry)));
        let failing_for = context.instance.failing_for(&entry.id, &record.delivery, context.clock.now());
        let can_wait = cause.fault().unavailable || entry.circuit_breaker.is_some();
        Self {
            lane,
            entry,
            record,
            context,
            policy: own_policy.unwrap_or(Cow::Borrowed(&entry.retry)),
            failures,
            failing_for,
            waited: if can_wait { failing_for } else { Duration::ZERO },
            jitter_sample: jitter_sample(record.delivery.id, failures),
            error: cause.text(ERROR_LIMIT_BYTES),
            waiting: Waiting::Retry,
            cause,
        }
    }

    /// Repeats the call without counting it. Only a stored stop keeps the key waiting, because a fetch can return newer
    /// records before a delayed one. For the same reason, once a record of a call is delayed, so are the later ones.
    fn repeat(&self, active: &mut ActiveRun<'_>) -> Outcome {
        active.has_repeated |= self.entry.lane_rules.stop_on_first_failure || self.has_later_results(active);
        if !active.has_repeated {
            return Outcome::Lost;
        }
        let is_slow = self.last_resort(active).has_begun(self.record.failures(), &self.policy);
        Outcome::of(self.change(Step::Wait { delay: Duration::ZERO, is_slow }, Duration::ZERO, active))
    }

    /// Whether the call has results for later records of the key, which a lost record would take with it.
    fn has_later_results(&self, active: &ActiveRun<'_>) -> bool {
        let would_count = match active.later_results {
            LaterResults::None => false,
            // Asked only now, because a suspension may begin during a fallback.
            LaterResults::Transient => !self.context.suspension.has_met(active.started()),
            LaterResults::Final => true,
        };
        would_count
            && !self.entry.lane_rules.stop_on_first_failure
            && active.next(self.lane).is_some_and(|item| item.permit.ticket().lease_holds())
    }

    /// Counts the call against this instance, unless the record or the target's rate limit explains its failure.
    fn count_for_ejection(&self, active: &ActiveRun<'_>) {
        let Self { entry, record, cause, context, .. } = self;
        let is_sent = record.delivery.destination.get().is_some() && cause.postponed().is_none();
        if !is_sent || cause.fault().expired {
            return;
        }
        let (troubles, is_first) = (context.instance.troubles(), record.is_first_attempt());
        if is_first {
            troubles.first_attempt(entry.number, false);
        }
        if self.policy.may_be_outage(cause.fault()) && !cause.is_pacing() {
            let key = is_first.then(|| xxh3_64(record.delivery.key.as_bytes()));
            let failed = FailedTry { began: active.started(), ended: context.clock.now() };
            troubles.call_failed(entry.number, failed, key, &self.error);
        }
    }

    /// Asks the handler's circuits whether the record or its target is to blame. This failure may open one.
    fn judge(&mut self, active: &ActiveRun<'_>) -> Verdict {
        let Self { entry, record, context, waited, jitter_sample, .. } = *self;
        let (id, key) = (record.delivery.id, xxh3_64(record.delivery.key.as_bytes()));
        let (fault, is_pacing, policy) = (self.cause.fault(), self.cause.is_pacing(), &*self.policy);
        let attempt = attempt_of(record, active.started(), context.is_claimed);
        let failure = Failure {
            record: identity(record),
            attempt,
            postponed: self.cause.postponed(),
            call: FailedCall { id, key, retry_after: fault.retry_after, is_pacing, policy, waited },
            fault,
            error: &self.error,
            is_refutable: self.cause.is_refutable(),
            has_company: attempt.is_some_and(|it| active.has_served(it.destination)),
            jitter_sample,
        };
        let verdict;
        (verdict, self.waiting) = context.circuits.judge(entry, failure);
        verdict
    }

    /// Applies the retry policy to the verdict.
    fn choose_step(&self, verdict: Verdict, active: &ActiveRun<'_>) -> Step {
        let state = RetryState { failures: self.failures, waited: self.waited };
        let (fault, last_resort) = (self.fault_of(&self.cause), self.last_resort(active));
        lifecycle::after_failure(fault, verdict, state, &self.policy, last_resort, self.jitter_sample)
    }

    fn last_resort(&self, active: &ActiveRun<'_>) -> LastResort {
        if self.entry.fallback.is_some() {
            LastResort::Fallback
        } else if self.context.slow_retries.apply_to(self.entry) {
            let took = self.context.clock.now().saturating_sub(active.started());
            LastResort::SlowRetries { failing_for: self.failing_for, took }
        } else {
            LastResort::Fail
        }
    }

    /// A postponement is no failure, so it cannot ask for more than `max_delay`.
    fn fault_of<'e>(&self, error: &'e HandlerError) -> Fault<'e> {
        let longest = if error.postponed().is_some() { self.policy.max_delay } else { Duration::MAX };
        Fault { retry_after: error.fault().retry_after.map(|asked| asked.min(longest)), ..error.fault() }
    }

    /// Delays a record whose handler has asked to be called later. That is no attempt, so nothing is counted or reported.
    fn postpone(&self, cause: &HandlerError, delay: Duration) -> Outcome {
        let Self { entry, record, context, .. } = *self;
        let (wait, delay, place) = match cause.postponed() {
            // The limits of the retry policy would make it come back every minute.
            Some(Postponed::Rate(place)) => {
                (Wait::Throttled, cause.fault().retry_after.unwrap_or(delay), Some(Box::new(place)))
            }
            Some(Postponed::Reservation(place)) => (Wait::Unreserved, delay, Some(Box::new(place))),
            _ => (Wait::Deferred, delay, None),
        };
        context.instance.outages().postpone(record.delivery.id, context.clock.now() + delay);
        // A rate is no failure, so it always keeps the order.
        let stop = entry.lane_rules.stop_on_first_failure || place.is_some() && !context.is_claimed;
        let has_failed = record.failures() > 0 || !self.failing_for.is_zero();
        let delay =
            Delay { error: self.error.clone(), place, ..Delay::of(wait, delay) }.unless_failed(has_failed);
        Outcome::of(Change::Delay { delay, stop })
    }

    /// Lengthens the delay of a slow retry until its handler has room for it, and announces the first one.
    fn space_slow_retry(&self, delay: Duration, active: &ActiveRun<'_>) -> Step {
        let Self { entry, record, context, failures, .. } = *self;
        let now = context.clock.now();
        let spaced =
            context.slow_retries.reserve(entry, now.saturating_sub(active.started()), active.answered, now);
        if failures == self.policy.max_retries + 1 {
            context.observers.emit(Signal::RetriesExhausted {
                record: record.delivery.id,
                event_id: record.delivery.event_id,
                trace_id: record.delivery.trace_id().map(str::to_owned),
                lane: record.lane(),
                attempts: failures,
                error: self.error.clone(),
            });
        }
        Step::SlowRetry { delay: delay.max(spaced.min(self.policy.max_unavailable)) }
    }

    /// Calls the fallback if that is the step, and continues with the step that follows the call. Breaks if it could not finish.
    async fn fall_back(&mut self, step: Step, active: &mut ActiveRun<'_>) -> ControlFlow<Outcome, Step> {
        let Self { lane, entry, record, context, .. } = *self;
        let (Step::Fallback, Some(fallback)) = (step, entry.fallback.as_deref()) else {
            return ControlFlow::Continue(step);
        };
        // After the process was frozen, giving up at once would repeat the handler's call needlessly.
        while active.next(lane).is_some_and(|item| item.permit.ticket().awaits_lock_check()) {
            active.wait(Box::pin(tokio::time::sleep(LOCK_CHECK_POLL))).await;
        }
        let took = context.clock.now().saturating_sub(active.started());
        if !self.may_fall_back(took, active) {
            return ControlFlow::Break(self.skip_fallback(active));
        }
        let failure = self.for_fallback(took);
        context.observers.emit(Signal::FallbackTaken { record: record.delivery.id, lane: record.lane() });
        let call =
            pin!(Asked::anew(record.delivery.id, fall_back(fallback, record, failure, (entry, context))));
        let Some((called, misuse)) = active.wait(context.while_claimed(&[record], call)).await else {
            return ControlFlow::Break(Outcome::Lost);
        };
        if let Err(failed) = &called {
            if is_excused(failed, active, context) {
                return ControlFlow::Break(self.repeat(active));
            }
            self.set_error(format!("{}; fallback: {}", self.error, failed.text(ERROR_LIMIT_BYTES / 2)));
            // An expired record is always due, so it cannot wait.
            if let Some(misuse) = misuse.filter(|_| !self.cause.fault().expired) {
                context.misused(record, misuse);
                return ControlFlow::Continue(Step::Leave);
            }
            // A handler that asks too could take each turn from its fallback, so `max_unavailable` must end that wait.
            if matches!(failed.postponed(), Some(Postponed::Rate(_) | Postponed::Reservation(_)))
                && !Asked::by(record.delivery.id)
            {
                return ControlFlow::Break(
                    self.postpone(failed, failed.fault().retry_after.unwrap_or_default()),
                );
            }
        }
        self.waiting = Waiting::Target(Destination::WHOLE);
        // Long retries must leave the fallback its time to wait.
        let waited = self.failing_for.saturating_sub(self.policy.delays_after(record.failures()));
        let fault = called.as_ref().err().map(|error| self.fault_of(error));
        ControlFlow::Continue(lifecycle::after_fallback(
            fault,
            waited,
            &self.policy,
            !self.cause.fault().expired,
        ))
    }

    /// Whether the lease holds, and an instance that wants the partition would not wait too long. The handler `took` this long.
    fn may_fall_back(&self, took: Duration, active: &ActiveRun<'_>) -> bool {
        let Some(item) = active.next(self.lane) else { return false };
        // A call that began during a handover has only the rest of its time.
        let held = took.max(item.permit.wanted_for());
        match lease::fallback_fits(held, self.entry.timeout, self.context.longest_hold) {
            true => item.permit.may_go_on(),
            false => item.permit.may_start() && !active.is_awaited(),
        }
    }

    /// Unless the record was discarded, the handler is called again, here or by the next owner, and then the fallback.
    fn skip_fallback(&self, active: &mut ActiveRun<'_>) -> Outcome {
        let Some(item) = active.next(self.lane) else { return Outcome::Lost };
        item.permit.skip_fallback();
        let can_write = item.permit.may_go_on();
        if can_write || self.has_later_results(active) { self.repeat(active) } else { Outcome::Lost }
    }

    /// The argument of the fallback handler.
    fn for_fallback(&self, took: Duration) -> handler::Failure {
        let Self { record, cause, policy, .. } = self;
        handler::Failure {
            delivery: record.delivery.clone(),
            attempts: self.failures,
            error: cause.to_string(),
            chain: cause.chain(),
            class: cause.fault().class.map(str::to_owned),
            kind: cause.kind(),
            retries_exhausted: policy.attempts_used(self.failures, self.waited) > policy.max_retries
                && !cause.fault().permanent,
            since_scheduled: record.delivery.age + took,
            last_attempt_took: took,
        }
    }

    /// Tells the meters and the observers how the attempt has ended.
    fn report(&self, step: Step, active: &ActiveRun<'_>) {
        let Self { entry, record, context, failures: attempts, .. } = *self;
        let (id, lane, error) = (record.delivery.id, || record.lane(), &self.error);
        let ended = match step {
            Step::Complete | Step::Fallback => Attempt::Fallback,
            Step::Retry { .. } | Step::SlowRetry { .. } => Attempt::Retry,
            Step::Wait { .. } => Attempt::Unavailable,
            Step::Leave => Attempt::Undecodable,
            Step::Fail { .. } => Attempt::Failed,
        };
        context.ended(entry, record, ended, (active.started(), active.queued_for(self.lane)));
        if let Step::Retry { delay } | Step::SlowRetry { delay } | Step::Wait { delay, .. } = step {
            context.observers.emit(Signal::AttemptFailed {
                record: id,
                event_id: record.delivery.event_id,
                trace_id: trace_id(record).map(str::to_owned),
                lane: lane(),
                attempts: (!matches!(step, Step::Wait { .. })).then_some(attempts),
                delay,
                error: error.clone(),
            });
        }
        context.observers.emit(match step {
            Step::Retry { delay } | Step::SlowRetry { delay } => {
                Signal::RetryScheduled { record: id, lane: lane(), attempts, delay }
            }
            Step::Wait { delay, .. } => Signal::TargetUnavailable { record: id, lane: lane(), delay },
            Step::Leave => {
                let record_type = record.delivery.record_type.to_string();
                Signal::Undecodable { record: id, lane: lane(), record_type, error: error.clone() }
            }
            Step::Fail { .. } => failed(record, attempts, error, entry.lane_rules),
            Step::Complete | Step::Fallback => return,
        });
    }

    /// Tracks whether the record waits for its target, for the alarm. If an open circuit has held it back for longer than it has
    /// `waited`, returns that time, which then counts toward `max_unavailable`.
    fn track_wait(&self, step: Step) -> Duration {
        let Self { entry, record, context, .. } = *self;
        let (id, outages, now) = (record.delivery.id, context.instance.outages(), context.clock.now());
        let (
            Step::Wait { delay, .. } | Step::Retry { delay } | Step::SlowRetry { delay },
            Waiting::Target(destination) | Waiting::Asked(destination),
        ) = (step, self.waiting)
        else {
            outages.end(id, || now).into_iter().for_each(|signal| context.observers.emit(signal));
            return Duration::ZERO;
        };
        let alarm = matches!(self.waiting, Waiting::Target(_)).then_some(self.policy.unavailable_alarm);
        let raised = outages.wait(id, (&record.delivery.handler, &self.error), (now, now + delay), alarm);
        raised.into_iter().for_each(|signal| context.observers.emit(signal));
        let held_for = context.circuits.held_for(entry, destination).min(record.delivery.age);
        outages.locate(id, destination, held_for, now);
        let is_backdated = matches!(step, Step::Wait { .. }) && held_for > self.waited + LEAST_BACKDATING;
        if is_backdated { held_for } else { Duration::ZERO }
    }

    fn change(&self, step: Step, held_for: Duration, active: &ActiveRun<'_>) -> Change {
        let resume = active.next(self.lane).is_some_and(|item| item.stops_lane);
        match lifecycle::change(step, resume, self.entry.lane_rules, &self.error) {
            Some(Change::Delay { delay, stop }) => Change::Delay { delay: Delay { held_for, ..delay }, stop },
            Some(change) if step != Step::Complete => change,
            // After a failure, only a fallback completes a record.
            _ => Change::CompleteUndelivered {
                how: Undelivered::Fallback,
                error: Some(self.error.clone()),
                resume,
            },
        }
    }

    fn set_error(&mut self, mut error: String) {
        error.truncate(error.floor_char_boundary(ERROR_LIMIT_BYTES));
        self.error = error;
    }
}

/// Whether a [suspension](super::suspension) of the call may have caused this failure. Timeouts within the call kept running,
/// and can surface as any error.
fn is_excused(cause: &HandlerError, active: &ActiveRun<'_>, context: &ExecContext) -> bool {
    !cause.fault().permanent && context.suspension.has_met(active.started())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::SeqCst;

    use tokio::sync::mpsc::unbounded_channel;

    use super::*;
    use crate::delivery::fixtures;

    #[tokio::test(start_paused = true)]
    async fn a_discarded_record_cancels_only_its_own_fallback() {
        for (discarded, is_allowed) in [(0, false), (1, true)] {
            let (ownership, done) = (fixtures::owning_all(), unbounded_channel().0);
            let context = ExecContext { longest_hold: Duration::ZERO, ..fixtures::context(&ownership) };
            let (mut run, record, entry) =
                (fixtures::beside_another_key(&ownership), fixtures::record(1, "a"), fixtures::entry());
            run.lanes[discarded].items[0].0.permit.discard_flag().upgrade().unwrap().store(true, SeqCst);
            let attempt = FailedAttempt::new(0, &entry, &record, HandlerError::new("no"), &context);
            assert_eq!(
                attempt.may_fall_back(Duration::ZERO, &ActiveRun::new(&mut run, None, &done)),
                is_allowed
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_fallback_is_told_whether_the_retries_were_spent() {
        let (record, entry) = (fixtures::record(1, "a"), fixtures::entry());
        let (context, most) = (fixtures::context(&fixtures::owning_all()), entry.retry.max_retries);
        let told = |failures, cause| {
            FailedAttempt { failures, ..FailedAttempt::new(0, &entry, &record, cause, &context) }
                .for_fallback(Duration::from_secs(3))
        };
        let spent = |attempts| told(attempts, HandlerError::new("no")).retries_exhausted;
        assert_eq!([most - 1, most, most + 1, most + 2].map(spent), [false, false, true, true]);
        let failure = told(most + 1, HandlerError::permanent("no"));
        assert!(!failure.retries_exhausted, "it was not tried again");
        assert_eq!((failure.attempts, failure.since_scheduled), (most + 1, Duration::from_secs(3)));
    }
}
