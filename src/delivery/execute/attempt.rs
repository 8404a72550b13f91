//! The end of one attempt, and the change that it leads to.

use std::{sync::Arc, time::Duration};

use super::{active_run::ActiveRun, context::ExecContext, failure};
use crate::{
    delivery::{outcome::Outcome, work::Item},
    handler::{Asked, Entry, HandlerError, Misuse, PARKED_FOR, TestMode},
    model::record::{Change, Record, Undelivered},
    rules::lifecycle::{self, Step},
    telemetry::meter::Attempt,
};

/// Decides what to write after an attempt. If the attempt leads to the fallback handler, calls the fallback
/// first. The fallback is the user's code, so its call needs a valid lease.
pub(super) async fn decide(
    active: &mut ActiveRun<'_>,
    lane: usize,
    entry: &Entry,
    record: &Record,
    result: Result<(), HandlerError>,
    context: &ExecContext,
) -> Outcome {
    if let Err(mut cause) = result {
        if let Some(misuse) = Asked::misuse_of(record.delivery.id) {
            cause = misuse.error();
            context.misused(record, misuse);
        }
        // Boxed, because a run has the place for this future, too, and most runs never need it.
        let mut outcome = Box::pin(failure::decide(active, lane, entry, record, cause, context)).await;
        if context.test_mode == TestMode::Once
            && let Outcome::Changed(change) = &mut outcome
            && let Change::Delay { delay, .. } = &mut **change
        {
            delay.duration += PARKED_FOR;
        }
        return outcome;
    }
    let resume = active.next(lane).is_some_and(|item| item.stops_lane);
    let is_sent = record.delivery.destination.get().is_some();
    let attempt = if is_sent { Attempt::Delivered } else { Attempt::Skipped };
    context.ended(entry, record, attempt, (active.started(), active.queued_for(lane)));
    let ended = context.instance.outages().end(record.delivery.id, || context.clock.now());
    ended.into_iter().for_each(|signal| context.observers.emit(signal));
    if resume && is_sent && Asked::by(record.delivery.id) {
        return Outcome::of(Change::CompleteAndRelease);
    }
    let change = lifecycle::change(Step::Complete, resume, entry.lane_rules, "").filter(|_| is_sent);
    Outcome::of(change.unwrap_or(Change::CompleteUndelivered {
        how: Undelivered::Skipped,
        error: None,
        resume,
    }))
}

/// The error with which a record ends in place of a call.
pub(super) fn uncalled(item: &Item, now: Duration, context: &ExecContext) -> Option<HandlerError> {
    item.has_expired(now)
        .then(HandlerError::expired)
        .or_else(|| context.misused.of(&item.record).map(Misuse::error))
}

/// If the next record of a lane has expired or is known to be misused, ends it. Returns whether it did.
pub(super) async fn end_expired(
    active: &mut ActiveRun<'_>,
    entry: &Entry,
    lane: usize,
    context: &ExecContext,
) -> bool {
    let started = context.clock.now();
    let Some(item) = active.next(lane) else { return false };
    let Some(cause) = uncalled(item, started, context) else { return false };
    if !active.may_start() {
        active.stop(lane);
        return false;
    }
    let record = Arc::clone(&item.record);
    active.begin(lane, 1, started);
    let outcome = decide(active, lane, entry, &record, Err(cause), context).await;
    active.end(lane, outcome);
    true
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
        delivery::fixtures,
        handler::{BoxFuture, Context, Failure, FallbackCall},
        model::{instance::Generation, record::Delay},
        partition::{Partition, PartitionSet},
        state::ownership::Ownership,
        telemetry::{Observer, Observers, Signal},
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

    /// The handler fails for good after `took` seconds, then `meanwhile` runs. Returns whether the fallback
    /// was called, and the outcome of the record.
    async fn fallback_after(took: u64, meanwhile: impl Fn(&Ownership)) -> (bool, Outcome) {
        let (ownership, calls) = (fixtures::owning_all(), Arc::new(AtomicU32::new(0)));
        let mut entry = fixtures::entry();
        Arc::get_mut(&mut entry).unwrap().fallback = Some(Arc::new(Counts(Arc::clone(&calls))));
        let (done, context) = (unbounded_channel().0, fixtures::context(&ownership));
        let mut run = fixtures::beside_another_key(&ownership);
        let mut active = ActiveRun::new(&mut run, None, &done);
        active.begin(0, 1, context.clock.now());
        tokio::time::advance(Duration::from_secs(took)).await;
        ownership.renew(ownership.clock().now(), Duration::from_secs(30));
        meanwhile(&ownership);
        let failed = Err(HandlerError::permanent("no"));
        let record = fixtures::record(1, "a");
        let outcome = decide(&mut active, 0, &entry, &record, failed, &context).await;
        (calls.load(SeqCst) == 1, outcome)
    }

    fn is_completed(ended: (bool, Outcome)) -> bool {
        matches!(ended, (true, Outcome::Changed(it)) if matches!(*it, Change::CompleteUndelivered { how: Undelivered::Fallback, resume: false, .. }))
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
        let (false, Outcome::Changed(change)) = fallback_after(55, drain).await else { panic!("no stop") };
        assert!(matches!(*change, Change::Delay { stop: true, .. }), "{change:?}");
        assert!(is_completed(fallback_after(55, |_| {}).await), "nobody waits");
    }

    #[tokio::test(start_paused = true)]
    async fn no_fallback_delays_the_handover_of_another_lane_of_its_run() {
        let drain = |ownership: &Ownership| ownership.drain(PartitionSet::from_iter([Partition::of("b")]));
        let (false, Outcome::Changed(change)) = fallback_after(55, drain).await else { panic!("no stop") };
        assert!(
            matches!(*change, Change::Delay { stop: true, delay: Delay { counted: false, .. } }),
            "{change:?}"
        );
        let (ownership, done) = (fixtures::owning_all(), unbounded_channel().0);
        let (context, mut run) = (fixtures::context(&ownership), fixtures::beside_another_key(&ownership));
        run.lanes[0].items[0].0.expires = Some(context.clock.now());
        drain(&ownership);
        assert!(
            !end_expired(&mut ActiveRun::new(&mut run, None, &done), &fixtures::entry(), 0, &context).await
        );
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
            let mut active = ActiveRun::new(&mut run, None, &done);
            assert_eq!(end_expired(&mut active, &entry, 0, &context).await, ends, "{expires:?}");
            match &run.lanes[0].items[0].1 {
                Outcome::Changed(change) if ends => {
                    assert!(matches!(&**change, Change::Fail { counted: false, .. }), "{change:?}");
                }
                outcome => assert!(!ends && matches!(outcome, Outcome::Untried), "{outcome:?}"),
            }
        }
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
        let mut active = ActiveRun::new(&mut run, None, &done);
        active.begin(0, 1, context.clock.now());
        let mut record = fixtures::record(1, "a");
        record.delivery.attempt = failures + 1;
        let outcome = decide(&mut active, 0, &entry, &record, end, &context).await;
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
            assert!(
                matches!(*change, Change::Delay { delay: Delay { counted: true, .. }, .. }),
                "{failures}: {change:?}"
            );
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
            let mut active = ActiveRun::new(&mut run, None, &done);
            active.begin(0, 1, context.clock.now());
            let mut record = fixtures::record(1, "a");
            record.delivery.age = age;
            let is_back = call + 1 == calls.len();
            let end = if is_back { Ok(()) } else { Err(HandlerError::unavailable(Duration::from_secs(1))) };
            let outcome = decide(&mut active, 0, &entry, &record, end, &context).await;
            let outcome = match outcome {
                Outcome::Completed => "completed",
                Outcome::Changed(change) => match *change {
                    Change::Delay { delay: Delay { counted: false, .. }, .. } => "waits",
                    Change::Delay { .. } => "counts",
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
