//! Circuit breakers: an outage of a handler's target costs few calls, fails no record and ends by itself.

use std::{
    marker::PhantomData,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use keylane::{
    CircuitBreaker, Delivery, HandlerError, Mode, Outbox, Registration, RetryPolicy, Running, Signal,
    admin::Status,
    handler::{BatchHandler, BatchResults, TransactionalBatchHandler},
    inner::Tables,
};

use crate::{
    ledger::{Cancelled, Ledger, Placed, Step, dealt, placed},
    stage::{Stage, until_count, until_empty},
    target::Connection,
    user::User,
};

const KEYS: u32 = 300;

fn breaker() -> CircuitBreaker {
    let millis = Duration::from_millis;
    CircuitBreaker::default().probe_interval(millis(10)).max_probe_interval(millis(500)).ramp_up(millis(100))
}

/// A target that is down until it is told to recover. It lists the calls in its ledger.
#[derive(Clone, Default)]
struct Target {
    ledger: Ledger,
    is_up: Arc<AtomicBool>,
}

impl Target {
    fn call(&self, event: &Placed, delivery: &Delivery) -> Result<(), HandlerError> {
        let is_up = self.is_up.load(SeqCst);
        self.ledger.push(Step::Began, event, delivery);
        self.ledger.push(if is_up { Step::Done } else { Step::Failed }, event, delivery);
        if is_up { Ok(()) } else { Err(HandlerError::new("connection refused")) }
    }

    fn single(&self, id: &str) -> Registration {
        let target = self.clone();
        crate::ledger::typed(id, move |event, delivery| std::future::ready(target.call(&event, &delivery)))
    }

    /// Waits until the circuit has opened and five more calls have failed. Returns the number of calls so far.
    async fn until_probed<T: User>(&self, stage: &Stage<T>) -> usize {
        let opened = |signal: &Signal| match signal {
            Signal::CircuitOpened { error, .. } => Some(error.clone()),
            _ => None,
        };
        assert_eq!(stage.signals.first("the circuit to open", opened).await, "connection refused");
        let calls = self.ledger.steps(Step::Failed).len() + 5;
        self.ledger.until(Step::Failed, None, calls).await;
        calls
    }

    async fn recover<T: User>(&self, stage: &Stage<T>, (outbox, running): (Outbox<T::Db>, Running)) {
        self.is_up.store(true, SeqCst);
        until_empty(&outbox).await;
        running.shutdown().await;
        assert_eq!(stage.signals.count(|signal| matches!(signal, Signal::RecordFailed { .. })), 0);
        assert_eq!(stage.signals.count(|signal| matches!(signal, Signal::CircuitClosed { .. })), 1);
    }
}

impl BatchHandler for Target {
    type Event = Placed;

    async fn handle(&self, events: Vec<Placed>, deliveries: &[&Delivery]) -> BatchResults {
        let mut results = BatchResults::new();
        for (event, delivery) in events.iter().zip(deliveries) {
            results.push(self.call(event, delivery));
            if results.last().is_some_and(Result::is_err) {
                break;
            }
        }
        results
    }
}

/// Starts a process with one breaker for all handlers, on a backlog.
async fn start<T: User>(
    stage: &Stage<T>,
    mode: Mode,
    handlers: impl IntoIterator<Item = Registration>,
    events: &[Placed],
) -> (Outbox<T::Db>, Running) {
    let mut config = stage.config.clone();
    config.mode = mode;
    let builder = stage.builder().await.config(config).circuit_breaker(breaker());
    let outbox = builder.handlers(handlers).build().await.unwrap();
    stage.schedule(&outbox, events).await;
    let running = outbox.start().await.unwrap();
    (outbox, running)
}

pub(crate) async fn an_outage_costs_few_calls_and_ends_by_itself<T: User>(stage: &Stage<T>) {
    let (target, others) = (Target::default(), Ledger::default());
    let handlers = [target.single("mailer").independent(), others.keeper("bookkeeper")];
    let process = start(stage, Mode::Partitioned, handlers, &dealt(KEYS, 3)).await;
    let calls = target.until_probed(stage).await;
    assert!(calls < 50, "{calls} calls");
    others.until_done(3 * KEYS as usize).await;
    let counts = process.0.admin().counts().await.unwrap();
    assert!(counts.of(Status::Pending) > 2 * u64::from(KEYS), "the records stay as they are: {counts:?}");
    target.recover(stage, process).await;
    assert_eq!(target.ledger.assert_in_order(), 3 * KEYS as usize);
}

pub(crate) async fn an_outage_of_a_batch_handler_ends_by_itself<T: User>(stage: &Stage<T>) {
    let target = Target::default();
    let handler = Registration::mixed_batch("mailer", 20, target.clone());
    let process = start(stage, Mode::Partitioned, [handler], &dealt(KEYS, 3)).await;
    assert!(target.until_probed(stage).await < 50);
    target.recover(stage, process).await;
    assert_eq!(target.ledger.assert_in_order(), 3 * KEYS as usize);
}

pub(crate) async fn an_outage_in_claimed_mode_ends_by_itself<T: User>(stage: &Stage<T>) {
    let target = Target::default();
    let process = start(stage, Mode::Claimed, [target.single("mailer")], &dealt(KEYS, 2)).await;
    assert!(target.until_probed(stage).await < 50);
    target.recover(stage, process).await;
    assert_eq!(target.ledger.steps(Step::Done).len(), 2 * KEYS as usize);
}

struct InTransaction<T>(Target, Tables, PhantomData<fn() -> T>);

impl<T: User> TransactionalBatchHandler<T::Db> for InTransaction<T> {
    type Event = Placed;

    async fn handle(
        &self,
        events: Vec<Placed>,
        tx: &mut Connection<T>,
        deliveries: &[&Delivery],
    ) -> Result<(), HandlerError> {
        for (event, delivery) in events.iter().zip(deliveries) {
            T::write_effect(tx, &self.1, &format!("{}/{}", event.key, event.number)).await;
            self.0.call(event, delivery)?;
        }
        Ok(())
    }
}

pub(crate) async fn an_outage_of_a_transactional_handler_leaves_each_effect_once<T: User>(stage: &Stage<T>) {
    T::make_effects(&stage.pool, &stage.tables).await;
    let (target, events) = (Target::default(), dealt(100, 2));
    let handler = InTransaction::<T>(target.clone(), stage.tables.clone(), PhantomData);
    let handler = Registration::transactional_mixed_batch::<T::Db, _>("mailer", 8, handler);
    // Calls are slow here, so a record can be retried several times before the circuit opens.
    let handler = handler.retry(RetryPolicy::fixed(Duration::from_millis(30)).max_retries(50));
    let process = start(stage, Mode::Partitioned, [handler], &events).await;
    target.until_probed(stage).await;
    target.recover(stage, process).await;
    let mut wanted = Vec::from_iter(events.iter().map(|event| format!("{}/{}", event.key, event.number)));
    let mut effects = T::effects(&stage.pool, &stage.tables).await;
    wanted.sort();
    effects.sort();
    assert_eq!(effects, wanted);
    assert_eq!(target.ledger.assert_in_order(), events.len());
}

struct Refund(Ledger);

impl keylane::Handler for Refund {
    type Event = Cancelled;

    async fn handle(&self, event: Cancelled, delivery: &Delivery) -> Result<(), HandlerError> {
        self.0.push(Step::Done, &placed(&event.key, 0), delivery);
        Ok(())
    }
}

pub(crate) async fn an_open_circuit_stops_only_its_own_keys_of_a_group<T: User>(stage: &Stage<T>) {
    let target = Target::default();
    let refund = Registration::typed("refund", Refund(target.ledger.clone()));
    let handlers = [target.single("mailer"), refund].map(|handler| handler.group("orders"));
    let process = start(stage, Mode::Partitioned, handlers, &dealt(KEYS, 2)).await;
    assert!(target.until_probed(stage).await < 50);
    let keys = (1..=KEYS).map(|key| format!("key-{key}")).chain(["other".to_owned()]);
    let mut work = T::begin(&stage.pool).await;
    process.0.schedule_all(&mut work, &Vec::from_iter(keys.map(|key| Cancelled { key }))).await.unwrap();
    T::commit(work).await;
    target.ledger.until(Step::Done, Some("other"), 1).await;
    target.recover(stage, process).await;
    (1..=KEYS).for_each(|key| assert_eq!(target.ledger.done_of(&format!("key-{key}")), [1, 2, 0], "{key}"));
}

/// All records of one tenant fail, and they fill the front of the backlog.
pub(crate) async fn one_tenant_cannot_hold_the_circuit_open<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let handler = ledger.handler("mailer", |event, _| match event.key.starts_with("other") {
        true => Ok(()),
        false => Err(HandlerError::new("suspended")),
    });
    let others = (0..50).map(|key| placed(&format!("other-{key}"), 1));
    let events = Vec::from_iter(dealt(KEYS, 1).into_iter().chain(others));
    let (outbox, running) = start(stage, Mode::Partitioned, [handler], &events).await;
    ledger.until_done(50).await;
    // While others succeed, these records use up their retries.
    for number in 1.. {
        if outbox.admin().counts().await.unwrap().of(Status::Failed) == u64::from(KEYS) {
            break;
        }
        assert!(number < 1_000, "the records of the tenant never fail");
        stage.schedule(&outbox, &[placed("other", number)]).await;
        ledger.until(Step::Done, Some("other"), number as usize).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    running.shutdown().await;
    assert!(stage.signals.count(|signal| matches!(signal, Signal::CircuitOpened { .. })) > 0);
    ledger.assert_in_order();
}

pub(crate) async fn errors_of_the_records_do_not_open_the_circuit<T: User>(stage: &Stage<T>) {
    let ledger = Ledger::default();
    let permanent = ledger.handler("permanent", |_, _| Err(HandlerError::permanent("invalid")));
    let excluded = ledger.handler("excluded", |_, _| Err(HandlerError::new("invalid").class("input")));
    let excluded = excluded.retry(RetryPolicy::default().never_on(["input"]));
    let opted_out = Target::default().single("opted-out").without_circuit_breaker();
    let (outbox, running) = start(
        stage,
        Mode::Partitioned,
        [permanent, excluded, opted_out].map(Registration::independent),
        &dealt(30, 1),
    )
    .await;
    until_count(&outbox, Status::Failed, 90).await;
    running.shutdown().await;
    assert_eq!(stage.signals.count(|signal| matches!(signal, Signal::CircuitOpened { .. })), 0);
}

mod on_the_paused_clock {
    use std::sync::atomic::AtomicUsize;

    use keylane::{handlers, outbox_handler};
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::guarantees::leases::{Paused, s};

    /// Default settings; each call takes a second once the target is up.
    #[tokio::test(start_paused = true)]
    async fn calls_ramp_up_after_an_outage() {
        let (mut stage, ledger, up_at) = (Paused::new(), Ledger::default(), Instant::now() + s(45));
        stage.config.delivery.poll_interval = s(2);
        let (running_calls, kept) = (Arc::new(AtomicUsize::new(0)), ledger.clone());
        let handler = crate::ledger::typed("mailer", move |_, delivery| {
            let (calls, ledger) = (Arc::clone(&running_calls), kept.clone());
            async move {
                if Instant::now() < up_at {
                    ledger.push(Step::Failed, &placed("", 0), &delivery);
                    return Err(HandlerError::new("down"));
                }
                ledger.push(Step::Began, &placed("", calls.fetch_add(1, SeqCst) as u32 + 1), &delivery);
                sleep(s(1)).await;
                calls.fetch_sub(1, SeqCst);
                Ok(())
            }
        });
        let outbox = stage.outbox([handler.circuit_breaker(CircuitBreaker::default())]).await;
        stage.schedule(&outbox, &dealt(2_000, 1)).await;
        let running = outbox.start().await.unwrap();
        sleep(s(70)).await;
        until_empty(&outbox).await;
        running.shutdown().await;
        let (failed, began) = (ledger.steps(Step::Failed).len(), ledger.steps(Step::Began));
        assert!((10..=20).contains(&failed), "{failed}");
        assert!(began[0].at <= up_at + s(10), "the recovery is noticed within the longest interval");
        let most_within = |time| {
            let early = began.iter().filter(|call| call.at <= began[0].at + s(1) + time);
            early.map(|call| call.event.number).max().unwrap()
        };
        let peaks = [s(1), s(5), s(11)].map(most_within);
        assert!(peaks[0] <= 27 && (100..=129).contains(&peaks[1]) && peaks[2] == 256, "{peaks:?}");
    }

    #[outbox_handler(id = "tuned", circuit_breaker(keys = 3, probe_interval = "5s", ramp_up = "0s"))]
    async fn tuned(_: Placed) -> Result<(), HandlerError> {
        Err(HandlerError::new("down"))
    }

    #[outbox_handler(id = "plain", circuit_breaker)]
    async fn plain(_: Placed) -> Result<(), HandlerError> {
        Err(HandlerError::new("down"))
    }

    #[outbox_handler(id = "off", circuit_breaker = false)]
    async fn off(_: Placed) -> Result<(), HandlerError> {
        Err(HandlerError::new("down"))
    }

    #[tokio::test(start_paused = true)]
    async fn the_option_of_the_macro_overrides_the_builder() {
        let stage = Paused::new();
        let builder = stage.builder().circuit_breaker(CircuitBreaker::default().keys(2));
        let outbox =
            builder.handlers(handlers![tuned, plain, off]).independent_handlers().build().await.unwrap();
        stage.schedule(&outbox, &dealt(5, 1)).await;
        let running = outbox.start().await.unwrap();
        until_count(&outbox, Status::Failed, 5).await;
        running.shutdown().await;
        let opened = stage.signals.picked(|signal| match signal {
            Signal::CircuitOpened { handler, .. } => Some(handler.to_string()),
            _ => None,
        });
        assert_eq!(opened, ["tuned"]);
    }

    #[tokio::test]
    async fn bad_settings_are_rejected_with_their_limits() {
        let bad = CircuitBreaker::default().keys(1_usize).probe_interval(s(60));
        let error = Paused::new().builder().circuit_breaker(bad).build().await.err().unwrap().to_string();
        assert!(error.contains("delivery.circuit_breaker.keys is 1, but must be from 2 to 65536"), "{error}");
        assert!(error.contains("exceeds delivery.circuit_breaker.max_probe_interval (10s)"), "{error}");
    }
}

/// The records of a group stay in memory behind an open circuit. If no member can take more, nothing else is fetched.
pub(crate) async fn a_probe_needs_no_free_memory<T: User>(stage: &Stage<T>) {
    let (target, is_up) = (Target::default(), Arc::new(AtomicBool::new(true)));
    let first = Target { ledger: Ledger::default(), is_up };
    let mut config = stage.config.clone();
    (config.delivery.batch_size, config.delivery.max_in_flight) = (16, 64);
    let members =
        [first.single("books"), target.single("mailer")].map(|it| it.circuit_breaker(breaker().keys(2)));
    let outbox =
        stage.builder().await.config(config).handlers(members).group_handlers("all").build().await.unwrap();
    let running = outbox.start().await.unwrap();
    let is_opened = |signal: &Signal| matches!(signal, Signal::CircuitOpened { .. });
    stage.schedule(&outbox, &[placed("a", 1), placed("b", 1)]).await;
    stage.signals.at_least(1, "an open circuit", is_opened).await;
    first.is_up.store(false, SeqCst);
    stage.schedule(&outbox, &dealt(KEYS, 1)).await;
    stage.signals.at_least(2, "two open circuits", is_opened).await;
    first.until_probed(stage).await;
    [&first, &target].iter().for_each(|it| it.is_up.store(true, SeqCst));
    until_empty(&outbox).await;
    running.shutdown().await;
    assert_eq!(target.ledger.steps(Step::Done).len(), KEYS as usize + 2);
}
