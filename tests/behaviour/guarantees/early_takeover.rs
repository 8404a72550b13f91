//! Early takeover with the default settings, on a paused clock.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use keylane::{
    BatchHandler, BatchResults, Config, Delivery, Failure, FallbackHandler, HandlerError, Registration,
    RetryPolicy, Running, Signal, TransactionalHandler,
    inner::conditions::{Conditions, Passage, Written},
    memory::{Fault, Memory},
};
use tokio::time::{Instant, sleep};

use crate::{
    guarantees::leases::{Paused, s},
    ledger::{Ledger, Placed, Step, dealt, placed, typed},
    target::{Connection, MemoryTarget},
};

const KEYS: usize = 32;

/// Delays one lock check on request.
#[derive(Debug, Default)]
struct NextCheck(Mutex<Option<Passage>>);

impl NextCheck {
    /// Returns when the delayed check is in flight.
    async fn delay(&self, before: Duration, after: Duration) {
        *self.0.lock().unwrap() = Some(Passage { before, fault: None, after });
        while self.0.lock().unwrap().is_some() {
            sleep(Duration::from_millis(1)).await;
        }
    }
}

impl Conditions for NextCheck {
    fn meet(&self, call: &'static str) -> Passage {
        self.0.lock().unwrap().take_if(|_| call == "check locks").unwrap_or_default()
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wrote(&self, _: Vec<Written>) {}
}

/// Two instances, each in the middle of calls that take 20 s.
struct Pair {
    stage: Paused,
    ledger: Ledger,
    first: Running,
    second: Running,
    /// Of the first instance.
    next_check: Arc<NextCheck>,
}

impl Pair {
    /// Only the first instance has this setting.
    async fn start(early_takeover: bool) -> Self {
        Self::start_with(early_takeover, |handler| handler).await
    }

    async fn start_with(early_takeover: bool, options: impl Fn(Registration) -> Registration) -> Self {
        let (mut stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
        let slow = || {
            let ledger = ledger.clone();
            typed("slow", move |event, delivery| {
                let ledger = ledger.clone();
                async move {
                    ledger.push(Step::Began, &event, &delivery);
                    sleep(s(20)).await;
                    ledger.push(Step::Done, &event, &delivery);
                    Ok(())
                }
            })
        };
        let (outbox, second) = stage.run([options(slow())]).await;
        stage.config.cluster.early_takeover = early_takeover;
        let next_check = Arc::new(NextCheck::default());
        stage.pool = stage.pool.under(next_check.clone());
        let (_, first) = stage.run([options(slow())]).await;
        sleep(s(10)).await;
        stage.schedule(&outbox, &dealt(KEYS as u32, 1)).await;
        ledger.until(Step::Began, None, KEYS).await;
        Self { stage, ledger, first, second, next_check }
    }

    fn evictions(&self) -> usize {
        self.stage.signals.count(|signal| matches!(signal, Signal::PeerEvicted { .. }))
    }

    fn locks_taken(&self) -> usize {
        self.stage.signals.count(|signal| matches!(signal, Signal::SessionLockHeld))
    }

    async fn time_to_take_over(self) -> Duration {
        self.stage.pool.fail_next("leave", 1_000, Fault::NotApplied);
        drop(self.first);
        let crashed_at = Instant::now();
        self.ledger.until(Step::Began, None, KEYS + 1).await;
        crashed_at.elapsed()
    }
}

#[tokio::test(start_paused = true)]
async fn a_crash_is_taken_over_just_after_the_window() {
    let took = Pair::start(true).await.time_to_take_over().await;
    assert!((s(2)..=s(3)).contains(&took), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn an_instance_without_a_lock_is_evicted_only_by_timeout() {
    let took = Pair::start(false).await.time_to_take_over().await;
    assert!(took >= s(25), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lost_lock_is_replaced_without_disturbing_calls() {
    let pair = Pair::start(true).await;
    assert!(pair.stage.pool.cut_session(pair.first.instance()));
    pair.ledger.until_done(KEYS).await;
    assert_eq!((pair.ledger.steps(Step::Began).len(), pair.evictions(), pair.locks_taken()), (KEYS, 0, 3));
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_cannot_withdraw_its_lock_stops_calls_before_it_is_evicted() {
    let pair = Pair::start(true).await;
    pair.stage.pool.fail_next("declare lock", 40, Fault::NotApplied);
    assert!(pair.stage.pool.cut_session(pair.first.instance()));
    sleep(Duration::from_millis(1_900)).await;
    let lapses = pair.stage.signals.count(|signal| matches!(signal, Signal::LeaseLapsed));
    assert_eq!((lapses, pair.evictions()), (1, 0));
    sleep(s(60)).await;
    assert_eq!((pair.evictions(), pair.ledger.steps(Step::Done).len()), (1, KEYS));
}

#[tokio::test(start_paused = true)]
async fn the_loss_of_all_sessions_evicts_nobody_and_keeps_instances_ready() {
    let pair = Pair::start(true).await;
    pair.stage.pool.fail_next("declare lock", 60, Fault::NotApplied);
    for running in [&pair.first, &pair.second] {
        assert!(pair.stage.pool.cut_session(running.instance()));
    }
    sleep(s(4)).await;
    assert!(pair.first.health().ready);
    pair.ledger.until_done(KEYS).await;
    assert_eq!((pair.evictions(), pair.locks_taken()), (0, 2), "calls resume without the short lease");
    sleep(s(60)).await;
    assert_eq!(pair.locks_taken(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_pause_longer_than_the_window_repeats_nothing() {
    let pair = Pair::start(true).await;
    sleep(Duration::from_millis(10)).await;
    tokio::time::advance(s(8)).await;
    pair.ledger.until_done(KEYS).await;
    assert_eq!((pair.ledger.steps(Step::Began).len(), pair.evictions(), pair.locks_taken()), (KEYS, 0, 2));
}

#[tokio::test(start_paused = true)]
async fn a_pause_during_a_check_repeats_nothing() {
    let round_trip = Duration::from_millis(200);
    // The response arrives during the pause, or after it.
    for before in [Duration::ZERO, Duration::from_millis(10)] {
        for pause in [s(2), s(8)] {
            let pair = Pair::start(true).await;
            sleep(s(1)).await;
            pair.next_check.delay(before, round_trip).await;
            tokio::time::advance(pause).await;
            pair.ledger.until_done(KEYS).await;
            let began = pair.ledger.steps(Step::Began).len();
            assert_eq!((began, pair.evictions()), (KEYS, 0), "{before:?}, {pause:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_lock_connection_is_replaced_without_disturbing_calls() {
    let pair = Pair::start(true).await;
    sleep(s(1)).await;
    pair.next_check.delay(s(3_600), Duration::ZERO).await;
    // Two failures stand for a withdrawal that takes 250 ms.
    pair.stage.pool.fail_next("declare lock", 2, Fault::NotApplied);
    pair.ledger.until_done(KEYS).await;
    assert_eq!((pair.ledger.steps(Step::Began).len(), pair.evictions(), pair.locks_taken()), (KEYS, 0, 3));
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_database_stops_calls_within_the_window() {
    let pair = Pair::start(true).await;
    sleep(s(1)).await;
    pair.next_check.delay(s(3_600), Duration::ZERO).await;
    pair.stage.pool.fail_next("declare lock", 40, Fault::NotApplied);
    // The last successful check was sent 250 ms ago.
    sleep(Duration::from_millis(1_650)).await;
    assert_eq!(pair.stage.signals.count(|signal| matches!(signal, Signal::LeaseLapsed)), 1);
}

impl Pair {
    /// The database does not respond to the first instance for about as long. Returns once its lease has lapsed.
    async fn stall(&self, lasts: Duration) {
        self.next_check.delay(s(3_600), Duration::ZERO).await;
        // A withdrawal is tried eight times per second at first, and then more than twice.
        self.stage.pool.fail_next("declare lock", 16 + 2 * lasts.as_secs() as usize, Fault::NotApplied);
        let lapsed = |signal: &Signal| matches!(signal, Signal::LeaseLapsed).then_some(());
        self.stage.signals.first("the lease to lapse", lapsed).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stall_suspends_calls_and_repeats_none() {
    let pair = Pair::start(true).await;
    sleep(s(17)).await;
    pair.stall(s(5)).await;
    sleep(s(3)).await;
    let done = pair.ledger.steps(Step::Done).len();
    assert!((1..KEYS).contains(&done), "only the calls of the other instance have ended: {done}");
    pair.ledger.until_done(KEYS).await;
    assert_eq!((pair.ledger.steps(Step::Began).len(), pair.evictions()), (KEYS, 0));
}

#[tokio::test(start_paused = true)]
async fn a_stall_cancels_the_calls_that_are_not_suspendable() {
    let pair = Pair::start_with(true, |handler| handler.suspendable(false)).await;
    pair.stall(s(1)).await;
    pair.ledger.until_done(KEYS).await;
    let began = pair.ledger.steps(Step::Began);
    assert!(began.len() > KEYS && began.iter().all(|call| call.delivery.attempt == 1), "{}", began.len());
}

/// The call sleeps for longer than its timeout, which it reaches while it is suspended.
#[tokio::test(start_paused = true)]
async fn a_timeout_during_a_stall_counts_no_attempt() {
    let pair = Pair::start_with(true, |handler| handler.timeout(s(4))).await;
    pair.stall(s(4)).await;
    sleep(s(10)).await;
    let first_attempts = pair.ledger.steps(Step::Began).into_iter().filter(|call| call.delivery.attempt == 1);
    assert!(first_attempts.count() > KEYS);
}

#[tokio::test(start_paused = true)]
async fn the_last_instance_gives_up_its_lock_if_a_stall_would_cancel_its_calls() {
    let pair = Pair::start_with(true, |handler| handler.suspendable(false)).await;
    assert_eq!(pair.locks_taken(), 2);
    pair.first.shutdown().await;
    sleep(s(5)).await;
    assert!(!pair.stage.pool.cut_session(pair.second.instance()));
}

#[tokio::test(start_paused = true)]
async fn a_restart_of_all_instances_is_a_takeover() {
    for instances in [1, 3] {
        let (stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
        let mut cluster = Vec::new();
        for _ in 0..instances {
            cluster.push(stage.run([ledger.keeper("h")]).await);
        }
        sleep(s(10)).await;
        stage.pool.fail_next("leave", 1_000, Fault::NotApplied);
        drop(cluster);
        let killed_at = Instant::now();
        sleep(Duration::from_millis(10)).await;
        let (outbox, _running) = stage.run([ledger.keeper("h")]).await;
        stage.schedule(&outbox, &dealt(KEYS as u32, 1)).await;
        ledger.until_done(KEYS).await;
        assert!((s(2)..=s(3)).contains(&killed_at.elapsed()), "{:?}", killed_at.elapsed());
    }
}

struct SlowInTransaction(Ledger);

impl TransactionalHandler<Memory> for SlowInTransaction {
    type Event = Placed;

    async fn handle(
        &self,
        event: Placed,
        _: &mut Connection<MemoryTarget>,
        delivery: &Delivery,
    ) -> Result<(), HandlerError> {
        self.0.push(Step::Began, &event, delivery);
        sleep(s(3)).await;
        self.0.push(Step::Done, &event, delivery);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_stall_repeats_no_call_of_a_sole_instance() {
    for suspendable in [true, false] {
        let (mut stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
        let next_check = Arc::new(NextCheck::default());
        stage.pool = stage.pool.under(next_check.clone());
        let handler = Registration::transactional("slow", SlowInTransaction(ledger.clone()));
        let (outbox, _running) = stage.run([handler.suspendable(suspendable)]).await;
        sleep(s(1)).await;
        stage.schedule(&outbox, &dealt(1, 1)).await;
        ledger.until(Step::Began, None, 1).await;
        *next_check.0.lock().unwrap() = Some(Passage { before: s(3_600), ..Passage::default() });
        stage.pool.fail_next("declare lock", 30, Fault::NotApplied);
        sleep(s(5)).await;
        assert_eq!(
            ledger.steps(Step::Done).is_empty(),
            suspendable,
            "only with a lock could it have a successor"
        );
        ledger.until_done(1).await;
        assert_eq!(ledger.steps(Step::Began).len(), 1);
    }
}

/// The handler has a timeout of its own, as HTTP clients do.
#[tokio::test(start_paused = true)]
async fn only_a_permanent_failure_of_a_suspended_call_counts() {
    type Error = fn(&'static str) -> HandlerError;
    let errors: [(Error, usize); 2] = [(HandlerError::new, KEYS), (HandlerError::permanent, 0)];
    for (error, delivered) in errors {
        let (mut stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
        let (next_check, calls) = (Arc::new(NextCheck::default()), ledger.clone());
        stage.pool = stage.pool.under(next_check.clone());
        let handler = typed("mailer", move |event, delivery| {
            let (calls, began) = (calls.clone(), Instant::now());
            async move {
                calls.push(Step::Began, &event, &delivery);
                sleep(s(3)).await;
                if began.elapsed() > s(4) {
                    return Err(error("the request timed out"));
                }
                calls.push(Step::Done, &event, &delivery);
                Ok(())
            }
        });
        let (outbox, _running) = stage.run([handler.retry(keylane::RetryPolicy::never())]).await;
        sleep(s(1)).await;
        stage.schedule(&outbox, &dealt(KEYS as u32, 1)).await;
        ledger.until(Step::Began, None, KEYS).await;
        *next_check.0.lock().unwrap() = Some(Passage { before: s(3_600), ..Passage::default() });
        stage.pool.fail_next("declare lock", 30, Fault::NotApplied);
        sleep(s(30)).await;
        assert_eq!(ledger.steps(Step::Done).len(), delivered);
    }
}

/// If its call is delayed, the first record fails and the others succeed.
struct TimesOutFirst(Ledger);

impl BatchHandler for TimesOutFirst {
    type Event = Placed;

    async fn handle(&self, events: Vec<Placed>, deliveries: &[&Delivery]) -> BatchResults {
        let began = Instant::now();
        events.iter().zip(deliveries).for_each(|(event, delivery)| self.0.push(Step::Began, event, delivery));
        sleep(s(3)).await;
        let fails = |at| at == 0 && began.elapsed() > s(4);
        (0..events.len())
            .map(|at| if fails(at) { Err(HandlerError::new("timed out")) } else { Ok(()) })
            .collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_suspended_batch_keeps_the_later_results_of_a_key_that_does_not_stop() {
    for (stops, calls) in [(false, 4), (true, 6)] {
        let (mut stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
        let next_check = Arc::new(NextCheck::default());
        stage.pool = stage.pool.under(next_check.clone());
        let handler = Registration::batch("export", 10, TimesOutFirst(ledger.clone()));
        let (outbox, _running) = stage.run([handler.stop_on_first_failure(stops)]).await;
        sleep(s(1)).await;
        stage.schedule(&outbox, &dealt(1, 3)).await;
        ledger.until(Step::Began, None, 3).await;
        *next_check.0.lock().unwrap() = Some(Passage { before: s(3_600), ..Passage::default() });
        stage.pool.fail_next("declare lock", 30, Fault::NotApplied);
        sleep(s(30)).await;
        let attempts = Vec::from_iter(ledger.steps(Step::Began).iter().map(|call| call.delivery.attempt));
        assert_eq!(attempts, vec![1; calls], "stop_on_first_failure = {stops}");
    }
}

/// If its call is delayed, it returns only so many errors.
struct TimesOutAll(Ledger, usize);

impl BatchHandler for TimesOutAll {
    type Event = Placed;

    async fn handle(&self, events: Vec<Placed>, deliveries: &[&Delivery]) -> BatchResults {
        let began = Instant::now();
        sleep(s(3)).await;
        if began.elapsed() > s(4) {
            return (0..self.1).map(|_| Err(HandlerError::new("timed out"))).collect();
        }
        events.iter().zip(deliveries).for_each(|(event, delivery)| self.0.push(Step::Done, event, delivery));
        events.iter().map(|_| Ok(())).collect()
    }
}

/// A settle takes longer than a fetch.
#[derive(Debug, Default)]
struct SlowSettles(NextCheck);

impl Conditions for SlowSettles {
    fn meet(&self, call: &'static str) -> Passage {
        match call {
            "settle" => Passage { before: Duration::from_millis(10), ..Passage::default() },
            _ => self.0.meet(call),
        }
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wrote(&self, _: Vec<Written>) {}
}

/// Suspends the first slow call of six records, and returns the order of their successes.
async fn order_after_a_suspension(
    handler: Registration,
    fallback: Option<Registration>,
    ledger: &Ledger,
) -> Vec<u32> {
    let mut stage = Paused { config: Config::default(), ..Paused::new() };
    let conditions = Arc::new(SlowSettles::default());
    stage.pool = stage.pool.under(conditions.clone());
    let (outbox, _running) =
        stage.run([handler.stop_on_first_failure(false)].into_iter().chain(fallback)).await;
    sleep(s(1)).await;
    stage.schedule(&outbox, &Vec::from_iter((1..=6).map(|number| placed("order", number)))).await;
    sleep(Duration::from_millis(50)).await;
    *conditions.0.0.lock().unwrap() = Some(Passage { before: s(3_600), ..Passage::default() });
    stage.pool.fail_next("declare lock", 30, Fault::NotApplied);
    sleep(s(40)).await;
    ledger.done_of("order")
}

#[tokio::test(start_paused = true)]
async fn a_suspended_batch_that_fails_as_a_whole_keeps_the_order_of_its_key() {
    for errors in [1, 3] {
        let ledger = Ledger::default();
        let handler = Registration::batch("export", 3, TimesOutAll(ledger.clone(), errors));
        assert_eq!(
            order_after_a_suspension(handler, None, &ledger).await,
            [1, 2, 3, 4, 5, 6],
            "{errors} errors"
        );
    }
}

/// Refuses all records of its first call at once. Its fallback fails after a while.
#[derive(Clone)]
struct RefusesFirstCall(Ledger);

impl BatchHandler for RefusesFirstCall {
    type Event = Placed;

    async fn handle(&self, events: Vec<Placed>, deliveries: &[&Delivery]) -> BatchResults {
        let is_first = self.0.all().is_empty();
        let step = if is_first { Step::Began } else { Step::Done };
        events.iter().zip(deliveries).for_each(|(event, delivery)| self.0.push(step, event, delivery));
        events.iter().map(|_| if is_first { Err(HandlerError::new("refused")) } else { Ok(()) }).collect()
    }
}

impl FallbackHandler for RefusesFirstCall {
    type Event = Placed;

    async fn handle(&self, _: Placed, _: &Failure) -> Result<(), HandlerError> {
        sleep(s(3)).await;
        Err(HandlerError::new("timed out"))
    }
}

#[tokio::test(start_paused = true)]
async fn a_suspended_batch_keeps_its_order_if_the_suspension_begins_in_a_fallback() {
    let refuses = RefusesFirstCall(Ledger::default());
    let handler = Registration::batch("export", 3, refuses.clone()).retry(RetryPolicy::never());
    let fallback = Registration::fallback("export", refuses.clone());
    assert_eq!(order_after_a_suspension(handler, Some(fallback), &refuses.0).await, [1, 2, 3, 4, 5, 6]);
}

#[tokio::test(start_paused = true)]
async fn a_delayed_record_whose_call_meets_a_stall_is_repeated_before_its_key_continues() {
    for stall in [24, 27, 30] {
        let (mut stage, ledger) = (Paused { config: Config::default(), ..Paused::new() }, Ledger::default());
        let (next_check, calls) = (Arc::new(NextCheck::default()), ledger.clone());
        stage.pool = stage.pool.under(next_check.clone());
        let handler = typed("mailer", move |event, delivery| {
            let calls = calls.clone();
            async move {
                calls.push(Step::Began, &event, &delivery);
                if calls.all().len() == 1 {
                    sleep(s(20)).await;
                    calls.push(Step::Failed, &event, &delivery);
                    return Err(HandlerError::new("the request timed out"));
                }
                calls.push(Step::Done, &event, &delivery);
                Ok(())
            }
        });
        let (outbox, _running) = stage.run([handler.retry(keylane::RetryPolicy::never())]).await;
        let (reminder, soon) = (placed("a", 1), keylane::ScheduleOptions::new().after(s(1)));
        outbox.transaction(async |tx| outbox.schedule_with(tx, &reminder, soon).await).await.unwrap();
        ledger.until(Step::Began, None, 1).await;
        stage.schedule(&outbox, &[placed("a", 2)]).await;
        *next_check.0.lock().unwrap() = Some(Passage { before: s(3_600), ..Passage::default() });
        stage.pool.fail_next("declare lock", stall, Fault::NotApplied);
        ledger.until_done(2).await;
        assert_eq!(ledger.assert_in_order(), 2);
        assert!(ledger.all().iter().all(|call| call.delivery.attempt == 1));
    }
}

/// Refuses all records of its first call permanently.
struct RejectsFirstCall(RefusesFirstCall);

impl BatchHandler for RejectsFirstCall {
    type Event = Placed;

    async fn handle(&self, events: Vec<Placed>, deliveries: &[&Delivery]) -> BatchResults {
        let results = BatchHandler::handle(&self.0, events, deliveries).await.into_iter();
        results.map(|result| result.map_err(|_| HandlerError::permanent("refused"))).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn the_failed_records_of_a_suspended_batch_return_in_order_if_their_fallbacks_fail() {
    let refuses = RefusesFirstCall(Ledger::default());
    let handler = Registration::batch("export", 6, RejectsFirstCall(refuses.clone()));
    let fallback = Registration::fallback("export", refuses.clone());
    assert_eq!(order_after_a_suspension(handler, Some(fallback), &refuses.0).await, [1, 2, 3, 4, 5, 6]);
}
